//! A client's local transaction, as the client sees it.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use accede_proto::{Xid, rows::Changes};

use super::Place;
use crate::{
    ErrorResponse,
    limits::MAX_CLAIMED_LOCKS,
    loss::Writes,
    postgres::held::{
        Access, Catalog, Claim, Effects, Kind, Modes, Sql,
        claim::{Lock, Spelling},
        settings::Values,
        sql::mentions,
    },
    target::Targets,
};

/// The transaction status, as in ReadyForQuery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Status {
    /// Outside a transaction block. The statements of the batch form the local transaction.
    #[default]
    Idle,
    Open,
    Failed,
}

/// Whether others want the held session, since the local transaction's last statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Turn {
    #[default]
    Uncontested,
    /// Another connection or the global commit waits, so the transaction tries to step aside.
    Wanted,
    /// It could not, and is not asked again.
    Kept,
}

/// The settings that a local transaction has changed.
#[derive(Debug, Default)]
pub(super) struct LocalSettings {
    /// A statement has changed any setting, perhaps one that is not listed here.
    pub(super) is_changed: bool,
    /// The settings that statements have changed for this transaction.
    pub(super) local_names: BTreeSet<String>,
    /// Their values, while the transaction is suspended.
    pub(super) local_values: Values,
    /// The settings that statements have changed for the session.
    pub(super) session_names: BTreeSet<String>,
    /// Their values on a held session, each with the number of savepoints at the time. They become
    /// permanent at the commit.
    pub(super) session_values: Vec<(usize, Values)>,
}

impl LocalSettings {
    /// Takes the values for the session, of which the later ones win.
    pub(super) fn take_session_values(&mut self) -> Values {
        let changes = self.session_values.drain(..);
        changes.flat_map(|(_, values)| values).collect()
    }
}

/// What a local transaction has locked on a held session.
#[derive(Debug, Default)]
pub(super) struct LocalLocks {
    pub(super) taken: Vec<Lock>,
    /// Present once the transaction has stepped aside with locks, under this XID.
    pub(super) claim: Option<(Xid, Arc<Claim>)>,
    /// A statement may have written, which the server cannot tell from a row lock.
    may_have_written: bool,
}

impl LocalLocks {
    pub(super) fn has_rows(&self) -> bool {
        self.taken.iter().any(|lock| matches!(lock, Lock::Rows(_)))
    }

    /// Whether the server could not show that the transaction has only locked its rows.
    pub(super) fn may_hide_write(&self) -> bool {
        self.has_rows() && self.may_have_written
    }
}

#[derive(Debug, Default)]
pub(super) struct Local {
    pub(super) status: Status,
    /// The server on which the transaction is open. It is `None` before the first statement, and
    /// while a transaction that has only read is suspended.
    pub(super) place: Option<Place>,
    pub(super) modes: Modes,
    /// The SAVEPOINT statements that are in force.
    pub(super) savepoints: Vec<Arc<Sql>>,
    /// The most that a statement has done.
    pub(super) access: Access,
    /// It has sent a statement that takes a snapshot, if only to be prepared.
    pub(super) needs_snapshot: bool,
    /// When the client's own session was sent the statement that takes the first snapshot.
    pub(super) snapshot: Option<Instant>,
    /// Why it must not write: that snapshot lacks rows which a query has sought.
    pub(super) outdated: Option<ErrorResponse>,
    /// What the statements may have done, also through functions.
    pub(super) effects: Effects,
    pub(super) settings: LocalSettings,
    pub(super) locks: LocalLocks,
    /// The transaction has state that could not be restored after a suspension.
    pub(super) is_pinned: bool,
    pub(super) turn: Turn,
    /// The tables to which the statements on a held session have written `now()`.
    pub(super) timed_tables: Targets,
    /// The transaction has done something that its commit keeps.
    pub(super) has_work: bool,
    /// A statement on a held session may have written to the outbox, which has a deferred trigger.
    pub(super) has_published: bool,
    /// The client has cleared `accede.xid` for this transaction, so it may write without an XID.
    pub(super) is_ordinary: bool,
    /// The proxy has opened a transaction block for the batch, and ends it.
    pub(super) is_wrapped: bool,
    pub(super) writes: Writes,
    /// The rows that its statements on a held session may have changed.
    pub(super) changes: Changes,
    /// Why the transaction was rolled back behind the client's back.
    pub(super) lost: Option<ErrorResponse>,
}

impl Local {
    /// Records a control statement that has succeeded.
    pub(super) fn apply(&mut self, sql: &Arc<Sql>) {
        match &sql.kind {
            Kind::Begin(modes) => {
                self.status = Status::Open;
                self.modes = modes.or(self.modes);
                self.is_wrapped = false;
            }
            Kind::SetTransaction(modes) => self.modes = modes.or(self.modes),
            Kind::End { chains: false, .. } => *self = Self::default(),
            Kind::End { chains: true, .. } => {
                *self = Self {
                    status: Status::Open,
                    place: self.place,
                    modes: self.modes,
                    ..Self::default()
                };
            }
            Kind::Savepoint(_) => self.savepoints.push(Arc::clone(sql)),
            Kind::Release(name) => {
                let kept = self.savepoint(name).unwrap_or(self.savepoints.len());
                self.savepoints.truncate(kept);
                for (depth, _) in &mut self.settings.session_values {
                    *depth = kept.min(*depth);
                }
            }
            Kind::RollbackTo(name) => {
                let index = self.savepoint(name).unwrap_or(self.savepoints.len());
                self.savepoints.truncate(index + 1);
                self.settings
                    .session_values
                    .retain(|(depth, _)| *depth <= index);
                self.writes.note_recovery();
                self.status = Status::Open;
            }
            _ => {}
        }
    }

    /// LOCK takes no snapshot, so that the statements after it see what the lock's last holder has written.
    pub(super) fn note_snapshot_of(&mut self, sql: &Sql) {
        self.needs_snapshot |= sql.access > Access::None && sql.kind != Kind::Lock;
    }

    /// The index of the newest savepoint with this name.
    pub(super) fn savepoint(&self, name: &str) -> Option<usize> {
        let is_named = |sql: &Arc<Sql>| matches!(&sql.kind, Kind::Savepoint(own) if own == name);
        self.savepoints.iter().rposition(is_named)
    }

    /// Notes the locks of a statement that is about to run on the held session.
    pub(super) fn note_locks(&mut self, sql: &Sql, parameters: &[u8], catalog: &Catalog) {
        let locks = &mut self.locks;
        if sql.effects.takes.is_some() {
            let spelling = Spelling::of(&sql.text, parameters);
            locks.taken.push(Lock::Advisory(spelling));
        }
        let tables = sql.locking.iter().flat_map(|locking| &locking.tables);
        for lock in tables.map(|(name, _)| Lock::Rows(name.clone())) {
            if !locks.taken.contains(&lock) {
                locks.taken.push(lock);
            }
        }
        self.is_pinned |= locks.taken.len() > MAX_CLAIMED_LOCKS;
        locks.taken.truncate(MAX_CLAIMED_LOCKS);
        if sql.access > Access::Read && !locks.may_have_written {
            let may_write = |name: &String| {
                catalog.volatile_functions.contains(name) && !name.contains("_advisory_")
            };
            let mut views = catalog.volatile_views.iter();
            locks.may_have_written = sql.is_write()
                || sql.calls.iter().any(may_write)
                || views.any(|view| mentions(&sql.text, view));
        }
    }

    /// Whether the transaction's statements have at most read, and have changed no setting.
    pub(super) fn has_only_read(&self) -> bool {
        self.access <= Access::Read && !self.settings.is_changed
    }

    /// Records an error, which aborts a transaction block.
    pub(super) fn fail(&mut self) {
        if self.status == Status::Open {
            self.status = Status::Failed;
        }
    }
}
