//! Advisory locks under an XID.
//!
//! An application unlocks after its local commit, when its rows are still undecided. So the proxy
//! takes each lock once more around an unlock, and keeps it until the decision.

use std::sync::Arc;

use accede_proto::Xid;

use super::{Advisory, Options};

/// The FROM and WHERE clauses that find the advisory locks which a client has taken in a session.
pub(super) fn of_session(options: &Options) -> String {
    format!(
        "FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND granted \
         AND pid = pg_catalog.pg_backend_pid() AND NOT ({})",
        options.is_mark
    )
}

/// The statement that takes each advisory lock of the session again, with the function
/// `pg_advisory_{function}` or its shared form. It never waits, since the session has the locks.
pub(super) fn take_again(options: &Options, function: &str) -> String {
    let (one_key, two_keys) = (
        "classid::int8 << 32 | objid::int8",
        "classid::int4, objid::int4",
    );
    let call = format!("pg_catalog.pg_advisory_{function}");
    format!(
        "SELECT CASE WHEN objsubid = 1 AND mode = 'ExclusiveLock' THEN {call}({one_key}) \
         WHEN objsubid = 1 THEN {call}_shared({one_key}) \
         WHEN mode = 'ExclusiveLock' THEN {call}({two_keys}) \
         ELSE {call}_shared({two_keys}) END {}",
        of_session(options)
    )
}

/// The session-level locks that a client believes to hold, counted from the results of its calls.
#[derive(Debug, Default)]
pub(super) struct SessionLocks {
    /// The number of locks on the client's own session.
    pub(super) own: usize,
    /// The locks that were taken under an XID.
    pub(super) held: Option<HeldLocks>,
}

#[derive(Debug)]
pub(super) struct HeldLocks {
    pub(super) xid: Xid,
    count: usize,
    /// Tells the other connections of the XID that this one still holds locks.
    pub(super) token: Arc<()>,
}

impl SessionLocks {
    /// Counts one result row of a statement, which ran under `xid` or on the client's own session.
    pub(super) fn count(&mut self, advisory: Advisory, row: &[u8], xid: Option<Xid>) {
        // The first column of a DataRow, if it is `false` in text or binary format.
        let has_failed = matches!(row.get(2..7), Some([0, 0, 0, 1, b'f' | 0]));
        match (advisory, xid) {
            (Advisory::LockTransaction, _) => {}
            (Advisory::LockSession, _) if has_failed => {}
            (Advisory::LockSession, None) => self.own += 1,
            (Advisory::LockSession, Some(xid)) => {
                let token = Arc::default();
                let locks = self.held.get_or_insert(HeldLocks {
                    xid,
                    count: 0,
                    token,
                });
                locks.count += 1;
            }
            (Advisory::Unlock, None) if !has_failed => self.own = self.own.saturating_sub(1),
            (Advisory::Unlock, Some(_)) if has_failed => {}
            // On its own session, the client may be unlocking what it took under an XID.
            (Advisory::Unlock, _) => {
                self.held.take_if(|locks| {
                    locks.count -= 1;
                    locks.count == 0
                });
            }
            (Advisory::UnlockAll, _) => *self = Self::default(),
        }
    }
}
