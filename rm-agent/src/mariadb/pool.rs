//! The MariaDB-specific state of a connection pool.

use std::sync::{Arc, atomic::AtomicBool};

use sqlx::{Either, MySql, MySqlPool};

use super::{
    AtPool, Statement,
    definitions::Definitions,
    ordinary::records::OpenRecords,
    plan::{Plan, Planner},
    queues::Moves,
    quotes,
    undone::Undos,
    xa::{NonTransactional, Parked},
};
use crate::{
    at::mysql::analysis,
    context::Kind,
    engine::{dialect::Steps, reads::Basis, standby::Standby, xa::pool::XaState},
};

/// The MariaDB-specific part of a pool.
pub(crate) struct MariaDbPoolState {
    database: String,
    planner: Arc<Planner>,
    non_transactional: Arc<NonTransactional>,
    xa: XaState<MySql>,
    parked: Parked,
    undos: Undos,
    open_records: OpenRecords,
    moves: Moves,
    standby: Standby,
    definitions: Definitions,
    pub(super) has_checked_privileges: AtomicBool,
}

impl MariaDbPoolState {
    pub(super) fn new(
        database: String,
        planner: Arc<Planner>,
        phase_two: MySqlPool,
        undos: Undos,
        definitions: Definitions,
    ) -> Self {
        Self {
            database,
            planner,
            non_transactional: NonTransactional::new(phase_two),
            xa: XaState::default(),
            parked: Parked::default(),
            undos,
            definitions,
            has_checked_privileges: AtomicBool::new(false),
            open_records: OpenRecords::default(),
            moves: Moves::default(),
            standby: Standby::default(),
        }
    }
}

impl AtPool {
    pub(super) fn standby(&self) -> &Standby {
        &self.own().standby
    }

    /// The database that all sessions of the pool use.
    #[doc(hidden)]
    #[must_use]
    pub fn database(&self) -> &str {
        &self.own().database
    }

    pub(super) fn xa_state(&self) -> &XaState<MySql> {
        &self.own().xa
    }

    /// The connections that each hold a prepared XA branch until its phase-two order arrives.
    pub(super) fn parked(&self) -> &Parked {
        &self.own().parked
    }

    pub(super) fn non_transactional(&self) -> &Arc<NonTransactional> {
        &self.own().non_transactional
    }

    pub(super) fn planner(&self) -> &Arc<Planner> {
        &self.own().planner
    }

    pub(super) fn undos(&self) -> &Undos {
        &self.own().undos
    }

    pub(super) fn definitions(&self) -> &Definitions {
        &self.own().definitions
    }

    pub(super) fn open_records(&self) -> &OpenRecords {
        &self.own().open_records
    }

    pub(super) fn moves(&self) -> &Moves {
        &self.own().moves
    }

    pub(super) async fn run_direct(
        &self,
        statement: Statement,
        kind: Kind,
    ) -> Result<Either<Steps<'_, MySql>, Statement>, sqlx::Error> {
        Ok(if self.always_reads(&statement, kind).await? {
            if let Some(xid) = kind.xid() {
                let read = (statement.sql.as_str(), statement.has_arguments());
                self.before_read(xid, &mut Basis::default(), read).await?;
            }
            Either::Left(self.fetch_searching(statement, kind))
        } else {
            Either::Right(statement)
        })
    }

    /// Whether the statement only reads, whichever session runs it.
    async fn always_reads(&self, statement: &Statement, kind: Kind) -> Result<bool, sqlx::Error> {
        let sql = statement.sql.as_str();
        match quotes::as_ansi(sql) {
            Ok(ansi) if ansi == sql => self.only_reads(statement, kind).await,
            // If either reading is refused, a branch finds out which one its session has.
            Ok(ansi) => {
                let ansi = statement.with_text(ansi.into_owned(), statement.arguments());
                Ok(self.only_reads(&ansi, kind).await.unwrap_or(false)
                    && self.only_reads(statement, kind).await.unwrap_or(false))
            }
            Err(_) => Ok(false),
        }
    }

    async fn only_reads(&self, statement: &Statement, kind: Kind) -> Result<bool, sqlx::Error> {
        if statement.split(analysis::split).is_some() {
            return Ok(false);
        }
        let sql = statement.sql.as_str();
        let plan = match self.planner().cached_plan(sql) {
            Some(plan) => plan,
            None => {
                let mut connection = self.acquire_for(kind).await?;
                match self.planner().plan(sql, connection.get()).await {
                    Err(error) if matches!(kind, Kind::Ordinary) => {
                        let plan = self.or_read(sql, Err(error.into())).await;
                        return Ok(plan.is_ok());
                    }
                    // A statement that cannot be planned may still only read. Run it in a read-only
                    // transaction, where the database rejects any write.
                    Err(_) if matches!(kind, Kind::ReadOnly) => return Ok(false),
                    plan => plan?,
                }
            }
        };
        Ok(matches!(*plan, Plan::Read))
    }
}
