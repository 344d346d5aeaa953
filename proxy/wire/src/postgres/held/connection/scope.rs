//! The value of `accede.xid` that a client has set, and what follows from it.

use accede_proto::Xid;

use crate::{
    ErrorResponse, Scope,
    postgres::{codes, guard},
};

#[derive(Debug)]
pub(super) struct ClientScope {
    pub(super) current: Scope,
    /// What an empty value stands for.
    default: Scope,
    /// Writes without an XID are refused.
    pub(super) requires_xid: bool,
    /// False from `SET accede.reads = nowait` until the next `SET accede.xid`.
    pub(super) local_reads_wait: bool,
    /// The last XID that turned out to be committed.
    pub(super) committed: Option<Xid>,
}

impl ClientScope {
    pub(super) fn new(default: Scope) -> Self {
        Self {
            current: default,
            default,
            requires_xid: false,
            local_reads_wait: true,
            committed: None,
        }
    }

    pub(super) fn set(&mut self, scope: Scope) {
        self.current = scope.or(self.default);
        self.local_reads_wait = true;
    }

    pub(super) fn xid(&self) -> Option<Xid> {
        self.current.xid()
    }

    /// The XID, unless its transaction is known to have committed.
    pub(super) fn open_xid(&self) -> Option<Xid> {
        self.xid().filter(|xid| self.committed != Some(*xid))
    }

    pub(super) fn is_guarded(&self) -> bool {
        self.current.is_guarded()
    }

    /// Whether reads wait for undecided writers. They do if the client may write what it has read.
    pub(super) fn reads_wait(&self) -> bool {
        match self.current {
            Scope::Global(_) => self.open_xid().is_some(),
            Scope::Local => self.local_reads_wait,
            Scope::Plain | Scope::Closed => false,
        }
    }

    /// Whether the client may write on its own session.
    pub(super) fn may_write(&self, is_ordinary: bool) -> bool {
        match self.current {
            Scope::Plain => !self.requires_xid || is_ordinary,
            Scope::Local => true,
            Scope::Closed | Scope::Global(_) => false,
        }
    }

    /// The error for a write to `table` on the client's own session, if it must not write there.
    /// A local transaction `is_ordinary` if the client has cleared `accede.xid` for it.
    pub(super) fn write_refusal(
        &self,
        is_ordinary: bool,
        table: Option<&str>,
    ) -> Option<ErrorResponse> {
        match self.current {
            _ if self.may_write(is_ordinary) => None,
            Scope::Plain | Scope::Local => Some(guard::unmarked_write(table)),
            Scope::Closed => Some(ErrorResponse::new(
                codes::READ_ONLY_TRANSACTION,
                "the request has responded, and its global transaction has rolled back or is still \
                 undecided; write before the response, or after the global commit",
            )),
            Scope::Global(xid) => Some(ErrorResponse::new(
                codes::TRANSACTION_ROLLBACK,
                &format!(
                    "the global transaction {xid} has committed, so it accepts no more writes; \
                     finish the work before the commit, or run it in a new transaction"
                ),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_wait_only_where_the_client_may_write() {
        let xid = Xid::from_u64(7).unwrap();
        let global = Scope::Global(xid);
        for (current, committed, local_reads_wait, expected) in [
            (global, None, true, true),
            (global, None, false, true),
            (global, Xid::from_u64(6), true, true),
            (global, Some(xid), true, false),
            (Scope::Local, None, true, true),
            (Scope::Local, None, false, false),
            (Scope::Plain, None, true, false),
            (Scope::Closed, None, true, false),
        ] {
            let scope = ClientScope {
                committed,
                local_reads_wait,
                ..ClientScope::new(current)
            };
            assert_eq!(scope.reads_wait(), expected, "{scope:?}");
        }
    }
}
