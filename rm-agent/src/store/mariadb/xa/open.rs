//! Ends a branch whose local transaction was kept open.

use std::time::{Duration, Instant};

use super::{XaName, prepare::FinalMessage};
use crate::{
    clock, limits,
    store::{
        mariadb::{
            AtPool,
            branch::{in_time, not_committed},
            connection::PooledConnection,
            session::Session,
        },
        phase_two::finish::BranchKey,
        transaction::branch::left,
        xa::open::{End, Vote},
    },
};

/// The local transaction of such a branch.
#[derive(Debug)]
pub(in crate::store) struct Local {
    pub(super) pooled: PooledConnection,
    pub(super) name: XaName,
    /// What the database said when it began.
    pub(super) session: Session,
    /// When its answer was received.
    pub(super) begun: Instant,
    /// When its registration was sent, and how long after that it may be prepared.
    pub(super) sent: Instant,
    pub(super) give_up: Duration,
}

impl Local {
    pub(in crate::store::mariadb) async fn end(
        &mut self,
        pool: &AtPool,
        key: BranchKey,
        end: End,
    ) -> Vote {
        let (sent, give_up) = match end {
            End::Prepare => (self.sent, self.give_up),
            // No deadline counts any more, but a message that hangs for very long must not come to
            // anything: what bars the branch does not stay for ever.
            End::CommitOnePhase => (clock::now(), limits::XA_ONE_PHASE_WITHIN),
        };
        let last = FinalMessage {
            key,
            name: &self.name,
            backend: self.session.backend,
            created: in_time(&self.session, left(self.begun, sent, give_up)),
        };
        let Err(failed) = last.send(pool, &mut self.pooled, end).await else {
            return Vote::Yes;
        };
        let failed = not_committed(key.xid, failed);
        let why = failed.error.to_string();
        if !failed.certain {
            self.pooled.close().await;
            return Vote::Unknown(why);
        }
        // The connection is closed if this fails, which rolls back as well.
        let _ = self.pooled.roll_back().await;
        Vote::No(why)
    }

    /// Whether it is certain.
    pub(in crate::store::mariadb) async fn roll_back(&mut self) -> bool {
        self.pooled.roll_back().await.is_ok()
    }
}
