//! The PostgreSQL-specific state of a connection pool.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use sqlx::{Connection as _, Either, PgPool, Postgres};

use super::{
    AtPool, Statement,
    codes::is_of_other_session,
    ordinary,
    plan::{Planner, RenewalTarget},
    pooler,
    skip_locked::WrittenKeys,
    start_check,
};
use crate::{
    at::postgres::analysis,
    context::Kind,
    engine::{
        dialect::{Dialect as _, Steps},
        planning::renewal::Renewal,
        pool::{crowd::Listings, start_check::in_time},
        standby::Standby,
        transaction::outcome::NotCommitted,
        xa::{Ending, pool::XaState},
    },
    error::Error,
};

/// The PostgreSQL-specific state of a pool.
pub(crate) struct PgPoolState {
    /// The connections that undo rows, if they are separate from the phase-two connections.
    undoer: Option<PgPool>,
    xa: XaState<Postgres>,
    metadata: Arc<RenewalTarget>,
    renewal: Renewal,
    /// Each connection keeps its database session between transactions, so there is no transaction
    /// pooler.
    sessions_stay: AtomicBool,
    /// The pool is behind a pooler that does not support prepared statements.
    behind_pooler: bool,
    /// Ordinary work has changed a session's search path or role, which may outlast its transaction.
    has_session_names: AtomicBool,
    standby: Standby,
    pub(super) written_keys: Listings<Vec<WrittenKeys>>,
}

impl PgPoolState {
    pub(super) fn new(
        undoer: Option<PgPool>,
        metadata: RenewalTarget,
        behind_pooler: bool,
    ) -> Self {
        Self {
            undoer,
            xa: XaState::default(),
            metadata: metadata.into(),
            renewal: Renewal::default(),
            sessions_stay: AtomicBool::new(!behind_pooler),
            behind_pooler,
            has_session_names: AtomicBool::new(false),
            standby: Standby::default(),
            written_keys: Listings::default(),
        }
    }
}

impl AtPool {
    /// The small pool of connections that undo rows.
    pub(super) fn undoer(&self) -> &PgPool {
        self.own().undoer.as_ref().unwrap_or(self.phase_two())
    }

    pub(super) fn xa_state(&self) -> &XaState<Postgres> {
        &self.own().xa
    }

    pub(super) fn planner(&self) -> &Planner {
        &self.own().metadata.planner
    }

    /// Keeps the metadata that is in use fresh in the background.
    pub(super) fn renew_metadata(&self) {
        if self.sessions_stay() {
            self.own().renewal.start(&self.own().metadata);
        }
    }

    /// Whether each transaction must ask which search path and role its session has.
    pub(super) fn has_session_names(&self) -> bool {
        self.own().has_session_names.load(Ordering::Relaxed)
    }

    pub(super) fn note_session_names(&self) {
        self.own().has_session_names.store(true, Ordering::Relaxed);
    }

    pub(super) fn standby(&self) -> &Standby {
        &self.own().standby
    }

    pub(super) fn sessions_stay(&self) -> bool {
        self.own().sessions_stay.load(Ordering::Relaxed)
    }

    /// Makes every later transaction query its session's state instead of relying on the cached
    /// state.
    fn mark_sessions_shared(&self) {
        self.own().sessions_stay.store(false, Ordering::Relaxed);
    }

    /// Detects a transaction pooler from the failure of a message that relied on prepared
    /// statements.
    pub(super) fn learn_from(&self, answer: &Result<(), NotCommitted>) {
        if let Err(NotCommitted {
            error: Error::Database { source, .. },
            ..
        }) = answer
            && is_of_other_session(source)
        {
            self.mark_sessions_shared();
        }
    }

    /// Whether the application called `behind_pooler`. The session may then change between any two
    /// messages outside a local transaction.
    pub(super) fn is_behind_pooler(&self) -> bool {
        self.own().behind_pooler
    }

    /// The SQL that begins a local transaction.
    pub(super) fn begin_sql(&self) -> &'static str {
        if self.is_behind_pooler() {
            pooler::BEGIN_AND_DEALLOCATE
        } else {
            pooler::BEGIN
        }
    }

    /// Checks that the database can be reached and has this library's tables.
    pub(super) async fn check_database(&self) -> Result<(), Error> {
        let options = self.phase_two().connect_options();
        let detect_pooler = async {
            let mut probe = pooler::connect(&options).await?;
            if self.sessions_stay() && pooler::shares_sessions(&mut probe, &options).await? {
                self.mark_sessions_shared();
            }
            // The test connection has done its job, so a failure to close it does not matter.
            let _ = probe.close().await;
            Ok(())
        };
        in_time(detect_pooler).await?;
        start_check::check(self.phase_two()).await?;
        in_time(start_check::check_capture(self.phase_two())).await?;
        match &self.own().undoer {
            Some(undoer) => start_check::check_undoer(undoer, self.phase_two()).await,
            None => Ok(()),
        }
    }

    pub(super) async fn run_direct(
        &self,
        statement: Statement,
        kind: Kind,
    ) -> Result<Either<Steps<'_, Postgres>, Statement>, sqlx::Error> {
        Ok(if self.can_run_direct(&statement, kind).await? {
            if let Some(xid) = kind.xid() {
                self.note_read(xid, &statement).await?;
            }
            Either::Left(self.fetch_searching(statement, kind))
        } else {
            Either::Right(statement)
        })
    }

    /// Whether the statement can run without a local transaction of its own.
    async fn can_run_direct(&self, statement: &Statement, kind: Kind) -> Result<bool, sqlx::Error> {
        // A text with several statements needs a local transaction, so that they form one branch.
        if self.is_behind_pooler() || statement.split(analysis::split).is_some() {
            return Ok(false);
        }
        let sql = statement.sql.as_str();
        let is_ordinary = matches!(kind, Kind::Ordinary);
        if is_ordinary && ordinary::changes_names(sql) {
            return Ok(false);
        }
        let plan = match self.planner().cached_plan(sql) {
            Some(plan) if !self.has_session_names() => Ok(plan),
            _ => {
                let mut transaction = self.begin_as(kind, Ending::Recorded).await?;
                transaction.plan_statement(statement).await
            }
        };
        match plan {
            Ok(plan) => Ok(Postgres::only_reads(&plan)),
            Err(_) if is_ordinary => Ok(false),
            // A statement that cannot be undone may still be read-only; the database will decide.
            Err(Error::Statement { .. } | Error::Table { .. })
                if matches!(kind, Kind::ReadOnly) =>
            {
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }
}
