//! Explains whom a transaction waits for in its databases, and who waits for it there.

use accede_proto::{
    v1::{DatabaseWait, DatabaseWaits},
    waits::is_at_coordinator,
};

use super::Why;
use crate::{text, waits::session, words};

/// How many waits get a sentence.
const NAMED: usize = 10;

impl Why {
    pub(super) fn database_waits(&mut self, xid: u64, all: &DatabaseWaits) {
        for wait in all.waits.iter().take(NAMED) {
            self.database_wait(xid, wait);
        }
        let more = all.more + all.waits.len().saturating_sub(NAMED) as u64;
        if more > 0 {
            let more = text::count(more, "more lock wait");
            self.add_sentence(format!("It is involved in {more} in databases."));
        }
    }

    fn database_wait(&mut self, xid: u64, wait: &DatabaseWait) {
        let Some(waiter) = &wait.waiter else {
            return;
        };
        let waits = match waiter.waiting_for_ms {
            0 => format!("is waiting for {}", waiter.lock),
            ms => format!(
                "has been waiting {} for {}",
                text::duration(ms),
                waiter.lock
            ),
        };
        let resource = &wait.resource;
        let Some(blocker) = &wait.blocker else {
            return self.add_sentence(format!(
                "It {waits} of the pool {resource}, behind the transactions that use that pool."
            ));
        };
        let behind = session(blocker);
        if waiter.xid != xid && blocker.xid == xid {
            let waiter_name = session(waiter);
            self.add_sentence(format!(
                "In {resource}, it blocks {waiter_name}, which {waits}."
            ));
            if waiter.xid == 0 && self.status == "active" {
                self.offer(
                    format!("accede tx rollback {}", self.xid),
                    "Releases its locks. If the plain session serves the same request, the request \
                     is waiting for itself: send the XID on that connection too.",
                );
            }
            return;
        }
        let who = match waiter.xid {
            _ if is_at_coordinator(&waiter.state) => "it".to_owned(),
            0 => format!("plain session {} in turn", waiter.pid),
            _ => format!("its session {}", waiter.pid),
        };
        self.add_sentence(format!("In {resource}, {who} {waits}, behind {behind}."));
        if blocker.xid != 0 && blocker.xid != xid {
            self.offer(
                format!("accede tx why {}", words::xid(blocker.xid)),
                "Shows what the blocking transaction is waiting for.",
            );
        }
    }
}
