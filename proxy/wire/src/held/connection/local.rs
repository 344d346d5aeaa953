//! A client's local transaction, as the client sees it.

use std::{collections::BTreeSet, sync::Arc};

use accede_proto::Xid;

use super::Place;
use crate::{
    ErrorResponse,
    held::{Access, Claim, Effects, Kind, Modes, Sql, claim::Lock, settings::Values},
    loss::Writes,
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
    /// What statements on a held session have set for the session, each with the number of
    /// savepoints at the time. It becomes permanent at the commit.
    pub(super) session_settings: Vec<(usize, Values)>,
    /// The settings that statements have changed for this transaction.
    pub(super) local_names: BTreeSet<String>,
    /// The settings that statements have changed for the session.
    pub(super) session_names: BTreeSet<String>,
    /// What the statements may have done, also through functions.
    pub(super) effects: Effects,
    /// The values of the settings for this transaction, while the transaction is suspended.
    pub(super) local_settings: Values,
    pub(super) has_changed_settings: bool,
    /// The transaction has state that could not be restored after a suspension.
    pub(super) is_pinned: bool,
    pub(super) turn: Turn,
    /// What the statements on a held session have locked.
    pub(super) locks: Vec<Lock>,
    /// Present once the transaction has stepped aside with locks, under this XID.
    pub(super) claim: Option<(Xid, Arc<Claim>)>,
    /// A statement on a held session may have written, which the server cannot tell from a row lock.
    pub(super) may_have_written: bool,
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
                for (depth, _) in &mut self.session_settings {
                    *depth = kept.min(*depth);
                }
            }
            Kind::RollbackTo(name) => {
                let index = self.savepoint(name).unwrap_or(self.savepoints.len());
                self.savepoints.truncate(index + 1);
                self.session_settings.retain(|(depth, _)| *depth <= index);
                self.writes.note_recovery();
                self.status = Status::Open;
            }
            _ => {}
        }
    }

    /// The index of the newest savepoint with this name.
    pub(super) fn savepoint(&self, name: &str) -> Option<usize> {
        let is_named = |sql: &Arc<Sql>| matches!(&sql.kind, Kind::Savepoint(own) if own == name);
        self.savepoints.iter().rposition(is_named)
    }

    pub(super) fn has_row_locks(&self) -> bool {
        self.locks.iter().any(|lock| matches!(lock, Lock::Rows(_)))
    }

    /// Records an error, which aborts a transaction block.
    pub(super) fn fail(&mut self) {
        if self.status == Status::Open {
            self.status = Status::Failed;
        }
    }
}
