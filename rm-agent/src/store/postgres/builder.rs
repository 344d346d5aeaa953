//! What the builder of a pool for PostgreSQL knows beside what all builders do.

use sqlx::{Postgres, postgres::PgConnectOptions};

use super::{AtPoolBuilder, plan::Planner, pool};
use crate::{
    error::Error,
    store::pool::{
        builder::{Connections, Settings},
        url,
    },
};

/// What a builder keeps for PostgreSQL.
#[derive(Debug, Default)]
pub(in crate::store) struct PgBuilderState {
    behind_pooler: bool,
    undoer: Option<Result<PgConnectOptions, String>>,
}

impl AtPoolBuilder {
    /// Undoes rows on connections of their own, with this URL of the same database.
    ///
    /// For tables with row-level security: an undo runs without what the branch had set, such as
    /// a tenant's id, and must see all rows. The URL's role must be the owner of the tables
    /// (without FORCE ROW LEVEL SECURITY) or have BYPASSRLS, may read and write them and the
    /// tables of Accede, and finds these by its search path. The application's own role stays as
    /// limited as it is. Without this, writes to such tables are refused.
    pub fn undo_url(mut self, url: &str) -> Self {
        self.settings.own.undoer = Some(url::read(url));
        self
    }

    /// Says that the URL leads to a pooler that knows nothing of prepared statements and may lend
    /// its sessions by the transaction, as PgBouncer does before version 1.21, or with
    /// `max_prepared_statements = 0`. It needs no settings of its own for this.
    ///
    /// A statement with parameters then takes a round trip more, and a lone one runs in a local
    /// transaction, also outside of global ones. On [`AtPool::plain`](crate::AtPool::plain), which
    /// is sqlx's own, that is up to you: send what has parameters in a transaction, with
    /// `.persistent(false)`.
    pub fn behind_pooler(mut self) -> Self {
        self.settings.own.behind_pooler = true;
        self
    }

    /// Allows writes to every table although it has a trigger that calls this function
    /// (`function` or `schema.function`), such as the well-known one that keeps `updated_at`.
    /// Right for functions that change nothing but `NEW`.
    ///
    /// An undo changes the row, too, and so fires the trigger once more. Columns that the function
    /// sets to the time (`NEW.updated_at = now()`) or counts up (`NEW.version = OLD.version + 1`)
    /// whenever a row changes then hold the time and the number of the undo, as if
    /// [`merge_column`](Self::merge_column) listed them. Any other column that the trigger makes
    /// different from what it was makes the transaction stuck.
    pub fn allow_trigger_function(mut self, name: &str) -> Self {
        let functions = &mut self.settings.allowed.trigger_functions;
        functions.insert(name.to_owned());
        self
    }
}

pub(super) fn connect(
    mut settings: Settings<Postgres>,
    options: PgConnectOptions,
) -> Result<Connections<Postgres>, Error> {
    let PgBuilderState {
        behind_pooler,
        undoer,
    } = std::mem::take(&mut settings.own);
    let adapted = |options: PgConnectOptions| {
        if behind_pooler {
            options.extra_float_digits(None).statement_cache_capacity(0)
        } else {
            options
        }
    };
    let finishing = |options| settings.finishing().connect_lazy_with(adapted(options));
    let phase_two = finishing(options.clone());
    let undoer = undoer.transpose().map_err(Error::Configuration)?;
    let undoer = undoer.map(finishing);
    let options = adapted(options);
    let sees_all = undoer.as_ref().unwrap_or(&phase_two).clone();
    let planner = Planner::new(std::mem::take(&mut settings.allowed), sees_all);
    Ok(Connections {
        application: settings.application(options.clone()),
        steps: settings.steps(options),
        phase_two,
        own: pool::PgPoolState::new(undoer, planner, behind_pooler),
    })
}
