//! Ends a branch whose local transaction was kept open.

use std::time::{Duration, Instant};

use super::{XaName, prepare::FinalMessage};
use crate::{
    clock,
    engine::{
        phase_two::finish::BranchKey,
        transaction::branch::left,
        xa::open::{End, Vote},
    },
    limits,
    mariadb::{
        AtPool,
        branch::{in_time, not_committed},
        connection::PooledConnection,
        session::Session,
    },
};

/// The local transaction of a branch that was kept open.
#[derive(Debug)]
pub(crate) struct Local {
    pub(super) pooled: PooledConnection,
    pub(super) name: XaName,
    /// The session details that the database returned when the branch began.
    pub(super) session: Session,
    /// When the response to `XA START` arrived.
    pub(super) begun: Instant,
    /// When the branch's registration was sent. The branch may be prepared for up to `give_up`
    /// after that.
    pub(super) sent: Instant,
    pub(super) give_up: Duration,
}

impl Local {
    pub(in crate::mariadb) async fn end(
        &mut self,
        pool: &AtPool,
        key: BranchKey,
        end: End,
    ) -> Vote {
        let (sent, give_up) = match end {
            End::Prepare => (self.sent, self.give_up),
            // The registration's deadline does not apply to a one-phase commit. But a long-delayed
            // commit must still fail, because a fence row that would block it is eventually purged.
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

    /// Rolls back, and returns whether the rollback is confirmed.
    pub(in crate::mariadb) async fn roll_back(&mut self) -> bool {
        self.pooled.roll_back().await.is_ok()
    }
}
