//! Decides whether a read waits for the undecided writers of its tables, and how.
//!
//! Only a read in a scope that [may write](crate::postgres::held::connection::scope::ClientScope::reads_wait)
//! gets here.

use crate::postgres::held::{
    Access, Isolation, Modes,
    connection::{
        Place,
        local::{Local, Status},
    },
};

/// The state of a connection whose next statement is a read.
#[derive(Clone, Copy, Debug)]
pub(in crate::postgres::held::connection) struct Situation<'a> {
    pub(super) local: &'a Local,
    /// The local transaction's modes, with the session's defaults.
    pub(super) modes: Modes,
    pub(super) server: Place,
    /// The level of the held session's transaction, which may be stronger than the client's.
    pub(super) held_level: Option<Isolation>,
    /// The read runs on the client's own session, beside its local transaction.
    pub(super) is_aside: bool,
    pub(super) has_portals: bool,
}

/// What a read does if its tables have undecided writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// It runs at once.
    Run,
    /// A probe looks for the rows that those writers may have locked.
    Probe,
}

/// What keeps a probe's error and its Sync from affecting the client's other statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guard {
    /// There are no such statements.
    None,
    Savepoint,
    /// Outside a block, the Sync would commit the batch's earlier statements.
    BlockAndSavepoint,
}

/// Where the statement runs that waits for locked rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitPlace {
    /// In the local transaction.
    Inside,
    /// In a transaction of its own, if the local one can be suspended. A read-only transaction could
    /// not lock, and another would from then on look as if it had written.
    Outside,
}

impl Situation<'_> {
    /// Whether the read may try to prove by its own [evidence](crate::postgres::held::evidence) that it need not
    /// wait. It `ends_batch` if no other statement follows before a Sync.
    pub(in crate::postgres::held::connection) fn allows_evidence(&self, ends_batch: bool) -> bool {
        // The proxy's Sync would split the implicit transaction that the batch's statements share.
        let shares_implicit_transaction =
            self.is_outside_block() && (self.has_run() || !ends_batch);
        !matches!(self.server, Place::Peer(_))
            && self.local.status != Status::Failed
            && !shares_implicit_transaction
    }

    pub(super) fn next(&self) -> Next {
        // An old snapshot would not show the new row, but it makes a write to that row fail.
        let level = self.held_level.or(self.modes.isolation).unwrap_or_default();
        if level > Isolation::ReadCommitted || self.local.status == Status::Failed {
            Next::Run
        } else {
            Next::Probe
        }
    }

    pub(super) fn guard(&self) -> Guard {
        if self.is_aside {
            Guard::None
        } else if !self.is_outside_block() {
            Guard::Savepoint
        } else if self.has_run() {
            Guard::BlockAndSavepoint
        } else {
            Guard::None
        }
    }

    pub(super) fn wait_place(&self) -> WaitPlace {
        let local = self.local;
        if local.status != Status::Open || self.is_aside {
            return WaitPlace::Inside;
        }
        let is_read_only = self.modes.is_read_only == Some(true);
        let can_continue = if matches!(local.place, Some(Place::Held(_))) {
            local.access < Access::Write
        } else {
            // On its own session, a transaction would begin again with another clock and other modes.
            local.has_only_read() && !local.effects.reads_start_time
        };
        if is_read_only || can_continue {
            WaitPlace::Outside
        } else {
            WaitPlace::Inside
        }
    }

    /// Whether the next statement is the first of a transaction that the proxy has not begun.
    pub(in crate::postgres::held::connection) fn is_first(&self) -> bool {
        !self.has_run() && !self.local.is_wrapped
    }

    /// Whether the client's own session runs the batch in an implicit transaction.
    fn is_outside_block(&self) -> bool {
        self.server == Place::Own && self.local.status == Status::Idle && !self.local.is_wrapped
    }

    /// Whether the local transaction has done anything before this read.
    fn has_run(&self) -> bool {
        self.local.access > Access::None || self.local.settings.is_changed || self.has_portals
    }
}
