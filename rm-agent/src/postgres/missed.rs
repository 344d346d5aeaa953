//! Finds the rows that a statement looked for but did not find, or could not insert, and waits
//! until no undo can change that result: see [`missed`].

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use accede_proto::Xid;
use sqlx::Executor as _;
use tokio::time::timeout;

use super::{
    AtConnection, Statement,
    capture::report::table_id,
    codes,
    duplicate::{self, Duplicate},
    images::image,
    lookup::looking_up,
    undone,
    values::for_table,
};
use crate::{
    at::{
        lock_key::{LockKeys, hash, named_keys},
        named::{RowSelection, postgres::named_images},
        statement::Wait,
        table::Table,
    },
    clock,
    engine::transaction::missed::{self, ConstraintFailure, NamedRows},
    error::{Error, sql_state},
    limits,
};

pub(super) type Misses = missed::Misses<Arc<str>>;

/// One run of a statement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    began: Instant,
    pub(super) is_first: bool,
}

impl Attempt {
    pub(super) fn begin(is_first: bool) -> Self {
        let began = clock::now();
        Self { began, is_first }
    }
}

pub(super) fn constraint_failure(error: &sqlx::Error) -> Option<ConstraintFailure> {
    match sql_state(error).as_deref() {
        Some(codes::UNIQUE_VIOLATION | codes::EXCLUSION_VIOLATION) => {
            Some(ConstraintFailure::Unique)
        }
        Some(codes::FOREIGN_KEY_VIOLATION) => Some(ConstraintFailure::ForeignKey),
        _ => None,
    }
}

/// Whether the database has rejected a lookup. A cancel request, a lock timeout, a shutdown or a lack of
/// resources says nothing about its rows.
fn is_caused_by_query(error: &sqlx::Error) -> bool {
    const INTERRUPTIONS: [&str; 5] = ["08", "53", codes::LOCK_NOT_AVAILABLE, "57", "58"];
    sql_state(error)
        .is_some_and(|state| !INTERRUPTIONS.iter().any(|class| state.starts_with(class)))
}

/// The query for the rows that a statement identifies by key or unique value. The query takes all
/// of the statement's parameters, so its text must differ for each statement, even if two identify
/// the same rows.
fn named_rows_query(statement: &Statement, which: RowSelection, table: &Table) -> Option<Arc<str>> {
    let sql = statement.sql.as_str();
    Some(for_table(named_images(sql, which, table)?, table, sql).into())
}

impl AtConnection {
    /// If a statement found or inserted fewer rows than it specifies, waits until no transaction
    /// can undo the change that caused this. Returns whether to run the statement again, because
    /// the rows may have changed meanwhile.
    ///
    /// # Errors
    /// The coordinator's refusal of the wait for a row lock, or an undo after which the statement
    /// cannot run again.
    pub(super) async fn settle_missed(
        &mut self,
        (statement, misses, table): (&Statement, &Misses, &Table),
        found: &NamedRows,
        wait: Wait,
        attempt: Attempt,
    ) -> Result<bool, Error> {
        let make = |which| named_rows_query(statement, which, table);
        let Some(query) = misses.query(found.rows, wait, make) else {
            return Ok(false);
        };
        let named = self.named(statement, query, table).await?;
        let mut keys = found.missed(named);
        keys.shared.clear();
        if !self.settle(&keys, wait).await? {
            return Ok(false);
        }
        // A statement that has already affected rows must not run twice.
        let may_repeat = attempt.is_first && found.rows == 0;
        match misses.which() {
            RowSelection::Searched => Ok(may_repeat),
            RowSelection::Written => match self.undone_during(attempt, &keys).await? {
                Some(_) if may_repeat => Ok(true),
                Some(undone) => Err(self.own_branch().basis.stale_read(undone)),
                None => Ok(may_repeat && !self.all_rows_still_conflict(statement, table).await?),
            },
            // The database has locked the conflicting rows, so they are unchanged.
            RowSelection::WrittenAndConflicting | RowSelection::NonConflicting => Ok(false),
        }
    }

    /// A transaction that has undone one of these keys since the statement began. PostgreSQL does not
    /// lock the row with which a write collides, so a row lock may be free because that row is gone.
    async fn undone_during(
        &mut self,
        attempt: Attempt,
        keys: &LockKeys,
    ) -> Result<Option<Xid>, Error> {
        if keys.is_empty() {
            return Ok(None);
        }
        let keys = keys.exclusive.iter().chain(&keys.shared);
        let keys = Vec::from_iter(keys.map(|key| hash(key)));
        Box::pin(undone::undone_after(&self.pool, &keys, attempt.began)).await
    }

    /// Whether every row of an INSERT still conflicts with an existing row. If so, running it again
    /// would only consume sequence numbers.
    async fn all_rows_still_conflict(
        &mut self,
        statement: &Statement,
        table: &Table,
    ) -> Result<bool, Error> {
        let Some(query) = named_rows_query(statement, RowSelection::NonConflicting, table) else {
            return Ok(false);
        };
        // Use the branch's own connection, because the branch itself may have inserted those rows.
        let statement = statement.clone().with_images(&query);
        let free = self.connection().fetch_optional(statement).await;
        let free = free.map_err(Error::database(
            "looking up the rows that a statement names",
        ))?;
        Ok(free.is_none())
    }

    /// Like [`settle_missed`](Self::settle_missed), for a statement that violated a constraint
    /// because of other rows.
    ///
    /// # Errors
    /// The coordinator's refusal of the wait for a row lock, or an undo that may have removed the cause.
    pub(super) async fn settle_constraint_failure(
        &mut self,
        statement: &Statement,
        table: &Table,
        constraint_failure: ConstraintFailure,
        attempt: Attempt,
    ) -> Result<(), Error> {
        let mut keys = LockKeys::default();
        for &reason in constraint_failure.reasons() {
            if let Some(query) = named_rows_query(statement, reason, table) {
                let named = self.named(statement, query, table).await?;
                keys.merge(constraint_failure.locks(reason, named));
            }
        }
        self.settle_cause(&keys, attempt).await
    }

    /// Like [`settle_constraint_failure`](Self::settle_constraint_failure), for a statement whose text does
    /// not show the row, as when a function or a trigger writes it.
    pub(super) async fn settle_duplicate(
        &mut self,
        duplicate: Duplicate<'_>,
        attempt: Attempt,
    ) -> Result<(), Error> {
        let (connections, planner) = (self.pool.phase_two(), self.pool.planner());
        let keys = async {
            let Some(index) = duplicate.index(connections).await? else {
                return Ok(BTreeSet::new());
            };
            let mut catalog = connections
                .begin_with(self.pool.begin_sql())
                .await
                .map_err(looking_up)?;
            let info = planner
                .captured_table(table_id(&index.table_id)?, &mut catalog)
                .await;
            catalog.rollback().await.map_err(looking_up)?;
            match info {
                // No branch can have written it.
                Err(Error::Table { .. }) => Ok(BTreeSet::new()),
                info => duplicate.keys(connections, index, &info?.table).await,
            }
        };
        // Before a savepoint, this very transaction may have locked the table.
        let keys = timeout(limits::LOCK_WAIT, keys)
            .await
            .unwrap_or(Ok(BTreeSet::new()));
        let keys = LockKeys {
            shared: duplicate::or_none(keys)?,
            ..LockKeys::default()
        };
        self.settle_cause(&keys, attempt).await
    }

    async fn settle_cause(&mut self, keys: &LockKeys, attempt: Attempt) -> Result<(), Error> {
        self.settle(keys, Wait::Block).await?;
        match self.undone_during(attempt, keys).await? {
            Some(undone) => Err(self.own_branch().basis.stale_read(undone)),
            None => Ok(()),
        }
    }

    /// The lock keys of each row that a statement identifies by key or unique value.
    pub(super) async fn named(
        &self,
        statement: &Statement,
        query: Arc<str>,
        table: &Table,
    ) -> Result<Vec<LockKeys>, Error> {
        // Use another connection: if the values do not fit the columns, the error would abort the
        // branch's local transaction.
        let named = statement.clone().with_images(&query);
        let branch = self.branch.as_ref().expect("only called for a branch");
        let is_locked = || Error::Table {
            table: table.display_name(),
            part: "no other session can read it".to_owned(),
            advice: "end the transaction that has locked it".to_owned(),
        };
        if branch.own.excludes_readers {
            return Err(is_locked());
        }
        // A function may have locked the table in this very transaction.
        let found = timeout(limits::LOCK_WAIT, self.pool.phase_two().fetch_all(named));
        let found = match found.await.map_err(|_| is_locked())? {
            Ok(found) => found,
            Err(error) if is_caused_by_query(&error) => {
                tracing::debug!(%error, query = &*query, "cannot determine the rows that a statement names");
                return Ok(Vec::new());
            }
            Err(error) => {
                let doing = "looking up the rows that a statement names";
                return Err(Error::database(doing)(error));
            }
        };
        let keys = |row| image(row, &mut 1, table).map(|image| named_keys(table, &image));
        let keys: Result<Vec<LockKeys>, sqlx::Error> = found.iter().map(keys).collect();
        keys.map_err(Error::own_or_database("reading a row image"))
    }
}
