//! The PostgreSQL-specific settings of the pool builder.

use accede_connect::{Driver as _, Login, Server};
use sqlx::{Postgres, postgres::PgConnectOptions};

use super::{
    AtPoolBuilder,
    plan::{Planner, RenewalTarget},
    pool,
};
use crate::{
    engine::pool::builder::{Connections, Settings, rotate},
    error::Error,
};

/// The PostgreSQL-specific state of a pool builder.
#[derive(Debug, Default)]
pub(crate) struct PgBuilderState {
    behind_pooler: bool,
    undoer: Option<Result<Login<PgConnectOptions>, String>>,
}

impl AtPoolBuilder {
    /// Undoes rows on separate connections, opened with this URL to the same database.
    ///
    /// Use it for tables with row-level security; without it, writes to such tables are refused. An
    /// undo runs without the branch's settings, such as a tenant id, and must see all rows. The
    /// application's own role keeps its restrictions.
    ///
    /// The URL's role must own the tables (without FORCE ROW LEVEL SECURITY) or have BYPASSRLS. It
    /// must be able to read and write those tables and Accede's, and have Accede's tables on its
    /// search path.
    pub fn undo_url(mut self, url: &str) -> Self {
        self.settings.own.undoer = Some(Login::parse(url));
        self
    }

    /// Declares that the URL points to a connection pooler that does not support prepared
    /// statements and may use transaction pooling.
    ///
    /// This is the case for PgBouncer before version 1.21, or with `max_prepared_statements = 0`.
    /// The pooler itself needs no special configuration.
    ///
    /// A statement with parameters then costs one extra round trip, and a statement executed
    /// directly on the pool runs in a local transaction, even outside global transactions.
    /// [`AtPool::plain`](crate::AtPool::plain) is sqlx's own pool, so there you must do this
    /// yourself: run statements with parameters in a transaction, with `.persistent(false)`.
    pub fn behind_pooler(mut self) -> Self {
        self.settings.own.behind_pooler = true;
        self
    }

    /// Allows triggers that call this function (`function` or `schema.function`), on any table.
    ///
    /// Use it for functions that change nothing but `NEW`, such as the common one that maintains
    /// `updated_at`, if the pool's role may not set `session_replication_role`. A role that may set
    /// it undoes rows without firing triggers, and needs no such call.
    ///
    /// Otherwise an undo fires the trigger again. Columns that the function sets
    /// to the current time (`NEW.updated_at = now()`) or increments
    /// (`NEW.version = OLD.version + 1`) on every change keep the values from the undo, as if they
    /// were listed with [`merge_column`](Self::merge_column). If the trigger leaves any other
    /// column different from its before image, the transaction becomes stuck.
    pub fn allow_trigger_function(mut self, name: &str) -> Self {
        let functions = &mut self.settings.allowed.trigger_functions;
        functions.insert(name.to_owned());
        self
    }
}

pub(super) fn connect(
    mut settings: Settings<Postgres>,
    login: Login<PgConnectOptions>,
) -> Result<Connections<Postgres>, Error> {
    let PgBuilderState {
        behind_pooler,
        undoer,
    } = std::mem::take(&mut settings.own);
    let adapted = |options: PgConnectOptions| {
        options.prepare_tls();
        if behind_pooler {
            options.extra_float_digits(None).statement_cache_capacity(0)
        } else {
            options
        }
    };
    let login = login.map(adapted);
    let application = settings.application(login.options.clone());
    let steps = settings.steps(login.options.clone());
    let phase_two = settings
        .finishing()
        .connect_lazy_with(login.options.clone());
    let mut rotations = Vec::from_iter(rotate(
        &login,
        &[application.pool(), steps.pool(), &phase_two],
    ));
    let undoer = undoer.transpose().map_err(Error::Configuration)?;
    let undoer = undoer.map(|login| {
        let pool = settings
            .finishing()
            .connect_lazy_with(adapted(login.options.clone()));
        rotations.extend(rotate(&login, &[&pool]));
        pool
    });
    let sees_all = undoer.as_ref().unwrap_or(&phase_two).clone();
    let planner = Planner::new(std::mem::take(&mut settings.allowed), sees_all);
    let metadata = RenewalTarget {
        planner,
        connections: phase_two.clone(),
    };
    Ok(Connections {
        application,
        steps,
        rotations,
        server: Some(Server::Postgres(login)),
        phase_two,
        own: pool::PgPoolState::new(undoer, metadata, behind_pooler),
    })
}
