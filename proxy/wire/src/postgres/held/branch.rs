//! The held session of one XID, between and across its local transactions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Weak,
    time::{Duration, Instant},
};

use super::{Access, Advisory, Claim, Cursor, Isolation, Kind, Server, Sql, locks, sql::mentions};
use crate::{
    ErrorResponse,
    loss::{Loss, Unrepeated},
    postgres::codes,
    target::Targets,
};

/// Removes what a client has set. RESET ALL leaves out the two roles.
pub(super) const RESET: [&str; 3] = ["RESET SESSION AUTHORIZATION", "RESET ROLE", "RESET ALL"];

/// How a proxy runs its held sessions.
#[derive(Clone, Debug)]
pub struct Options {
    /// The database commits last, without preparing.
    pub commits_last: bool,
    /// The weakest isolation level of a held session.
    pub isolation: Isolation,
    /// Reads wait for the undecided writers of their rows.
    pub reads_wait: bool,
    /// How long they do so.
    pub lock_wait: Duration,
    /// The settings that are copied between sessions, although no statement names them.
    pub copied_settings: Vec<String>,
    /// An SQL condition that the transaction has written or locked rows.
    pub has_written: &'static str,
    /// The statement that follows each BEGIN, and marks the session with the XID `$1`.
    pub mark: &'static str,
    /// An SQL condition on a row of `pg_locks`: it is a lock that `mark` takes.
    pub is_mark: &'static str,
    /// The body of the function `accede_await_writers`, for the reads that cannot call it.
    pub wait_block: &'static str,
}

/// The server's transaction on a held session. It can begin again while it has no work.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transaction {
    pub(super) began: Instant,
    pub(super) level: Isolation,
    /// When it was sent the statement that takes its first snapshot.
    pub(super) snapshot: Option<Instant>,
    /// A local transaction has committed in it.
    pub(super) has_committed: bool,
    /// A local transaction has rolled back in it, wholly or to a savepoint.
    pub(super) has_rolled_back: bool,
}

/// A held session.
#[derive(Debug)]
pub struct Branch<L> {
    /// The session.
    pub server: Server<L>,
    /// When the server ends the session, even if the proxy does not.
    pub(super) deadline: Instant,
    /// Present from the first BEGIN on.
    pub(super) transaction: Option<Transaction>,
    pub(super) is_in_use: bool,
    /// A local transaction has committed something that a rollback would lose.
    pub(super) has_work: bool,
    /// The statements of a local commit that the client has been told of, until the server has run
    /// them.
    pub(super) postponed: &'static [&'static str],
    pub(super) has_advisory_locks: bool,
    /// The cursors WITH HOLD, and the clients that declared them.
    pub(super) held_cursors: BTreeMap<String, u64>,
    /// A statement may have created constraints or functions that the catalog lacks.
    pub(super) has_ddl: bool,
    /// The temporary tables that outlive their local transaction, and the clients that made them.
    pub(super) temporary_tables: BTreeMap<String, u64>,
    /// Those of them that each local commit empties.
    pub(super) emptied_tables: BTreeSet<String>,
    /// Alive while a connection holds advisory locks for its session.
    pub(super) locker: Weak<()>,
    /// Each is alive while its local transaction is open.
    pub(super) claims: Vec<Weak<Claim>>,
    pub(super) losses: Unrepeated,
    /// The tables to which a local transaction has written `now()`.
    pub(super) timed_tables: Targets,
}

impl<L> Branch<L> {
    /// Takes an idle session. Its transaction begins with the first statement.
    pub fn new(mut server: Server<L>, deadline: Instant) -> Self {
        server.settings = None;
        Self {
            server,
            deadline,
            transaction: None,
            is_in_use: false,
            has_work: false,
            postponed: &[],
            has_advisory_locks: false,
            held_cursors: BTreeMap::new(),
            has_ddl: false,
            temporary_tables: BTreeMap::new(),
            emptied_tables: BTreeSet::new(),
            locker: Weak::new(),
            claims: Vec::new(),
            losses: Unrepeated::default(),
            timed_tables: Targets::new(),
        }
    }

    /// Whether a local transaction is open. The session must not be used for anything else then.
    pub fn is_in_use(&self) -> bool {
        self.is_in_use
    }

    /// Whether a local transaction that has locked is open, although it has given up its turn.
    pub fn is_claimed(&self) -> bool {
        self.claims.iter().any(|claim| claim.strong_count() > 0)
    }

    /// Why the transaction must not commit, if it has not repeated some lost writes.
    pub fn loss(&self) -> Option<&Loss> {
        self.losses.first()
    }

    /// Whether the finished local transactions have left anything that only this session sees.
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    /// When the transaction began, if it has anything to commit or locks to keep until the
    /// decision. Otherwise it can end with a plain COMMIT, which needs no fsync.
    pub fn needs_decision(&self) -> Option<Instant> {
        let began = self.transaction?.began;
        (self.has_work || self.has_advisory_locks).then_some(began)
    }

    /// The SQL that goes ahead of the statement that ends the transaction. It restores the proxy's
    /// role, which must own a prepared transaction, and moves the advisory locks into the
    /// transaction, where they outlive even this session.
    pub fn before_end(&self, options: &Options) -> String {
        let mut sql = [self.postponed, &RESET, &["CLOSE ALL"]].concat().join("; ");
        if self.has_advisory_locks {
            let keep = locks::take_again(options, "xact_lock");
            sql += &format!("; {keep}; SELECT pg_catalog.pg_advisory_unlock_all()");
        }
        sql
    }

    /// The SQL that removes what outlives the transaction, so that the session can serve another XID.
    pub fn clean_up(&mut self) -> String {
        let prepare = if self.server.note_prepared("accede_unlock") {
            ""
        } else {
            "PREPARE accede_unlock AS SELECT pg_catalog.pg_advisory_unlock_all(); "
        };
        format!("{prepare}EXECUTE accede_unlock; DISCARD TEMP; DISCARD SEQUENCES; UNLISTEN *")
    }

    /// The isolation level of the transaction, once that has begun.
    pub(super) fn level(&self) -> Option<Isolation> {
        Some(self.transaction?.level)
    }

    /// Records a BEGIN, which may follow the rollback of an earlier transaction.
    pub(super) fn begin(&mut self, now: Instant, level: Isolation) {
        self.transaction = Some(Transaction {
            began: now,
            level,
            snapshot: None,
            has_committed: false,
            has_rolled_back: false,
        });
        self.server.settings = None;
    }

    pub(super) fn note_rollback(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.has_rolled_back = true;
        }
    }

    /// Notes what a client's statement may leave in the session, before it is sent. Returns whether
    /// it may release an advisory lock.
    pub(super) fn note_start(&mut self, sql: &Sql, client: u64) -> bool {
        let takes_lock = sql.effects.takes.is_some();
        let unlocks = match sql.effects.releases {
            // Pools release all locks whenever they take a connection back, even if it has none.
            Some(Advisory::UnlockAll) => self.has_advisory_locks || takes_lock,
            releases => releases.is_some(),
        };
        self.has_advisory_locks |= takes_lock || unlocks;
        if let Some(Cursor::Hold(name)) = &sql.cursor {
            self.held_cursors.insert(name.clone(), client);
        }
        self.has_ddl |= sql.access == Access::Utility || sql.kind == Kind::Procedure;
        unlocks
    }

    /// Notes what a client's statement has created or removed.
    pub(super) fn note_success(&mut self, sql: &Sql, client: u64) {
        match sql.kind {
            Kind::RollbackTo(_) => self.note_rollback(),
            Kind::Drop => self
                .temporary_tables
                .retain(|name, _| !mentions(&sql.text, name)),
            _ => {}
        }
        for name in &sql.effects.kept_tables {
            self.temporary_tables.insert(name.clone(), client);
        }
        match &sql.cursor {
            Some(Cursor::Close(Some(name))) => drop(self.held_cursors.remove(name)),
            Some(Cursor::Close(None)) => self.held_cursors.clear(),
            _ => {}
        }
    }

    /// Whether the transaction begins again before a local transaction at level `wanted`, which
    /// then gets that level and a new snapshot.
    pub(super) fn restarts_for(&self, wanted: Isolation, options: &Options) -> bool {
        let Some(transaction) = self.transaction else {
            return false;
        };
        let level = transaction.level;
        // The operator's level protects a write against changes since any earlier read, so its
        // snapshot must outlast the local transactions.
        let keeps_snapshot = level == Isolation::ReadCommitted
            || transaction.has_committed && options.isolation > Isolation::ReadCommitted;
        !self.has_work && self.held_cursors.is_empty() && (wanted != level || !keeps_snapshot)
    }

    /// Refuses a local transaction that needs a stronger level than the session has, or READ
    /// COMMITTED on a session whose snapshot stands still.
    pub(super) fn check_level(
        &self,
        wanted: Isolation,
        options: &Options,
    ) -> Result<(), ErrorResponse> {
        let Some(level) = self.level().filter(|_| !self.restarts_for(wanted, options)) else {
            return Ok(());
        };
        if wanted == level || Isolation::ReadCommitted < wanted && wanted < level {
            return Ok(());
        }
        let message = format!(
            "this local transaction needs {}, but the global transaction has already worked at {} in \
             this database, and the level cannot change; use the stronger level for all its local \
             transactions, for example with the proxy's --isolation repeatable-read",
            wanted.name(),
            level.name()
        );
        Err(ErrorResponse::new(codes::FEATURE_NOT_SUPPORTED, &message))
    }

    /// Whether a local retry after this error would fail again: the earlier local transactions
    /// keep their locks and their snapshot.
    pub(super) fn is_doomed_by(&self, error: &ErrorResponse, options: &Options) -> bool {
        let has_old_snapshot = self.level().is_some_and(|level| {
            level > Isolation::ReadCommitted && !self.restarts_for(level, options)
        });
        error.code() == codes::DEADLOCK_DETECTED
            || error.code() == codes::SERIALIZATION_FAILURE && has_old_snapshot
    }
}
