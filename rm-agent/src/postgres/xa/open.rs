//! Ends a branch whose local transaction was kept open.

use std::time::{Duration, Instant};

use super::prepare::{session_after_fence, write_fence};
use crate::{
    clock,
    engine::{
        phase_two::finish::BranchKey,
        transaction::watch::Watch,
        xa::{
            name::of_branch,
            open::{End, Vote},
        },
    },
    limits,
    postgres::{
        AtPool,
        commit::{self, ID},
        connection::PooledConnection,
    },
};

/// The local transaction of a branch that is kept open.
#[derive(Debug)]
pub(crate) struct Local {
    pooled: PooledConnection,
    /// When the response to BEGIN was received.
    begun: Instant,
    backend: Option<i64>,
    /// How long after BEGIN the transaction may still be prepared.
    left: Duration,
}

impl Local {
    pub(super) fn new(
        pooled: PooledConnection,
        (begun, backend): (Instant, Option<i64>),
        left: Duration,
    ) -> Self {
        Self {
            pooled,
            begun,
            backend,
            left,
        }
    }

    pub(in crate::postgres) async fn end(
        &mut self,
        pool: &AtPool,
        key: BranchKey,
        end: End,
    ) -> Vote {
        match self.message(pool, key, end).await {
            Ok(message) => self.send_message(pool, key, message).await,
            Err(why) => {
                // If the ROLLBACK fails, the connection is closed, which rolls back as well.
                let _ = self.pooled.roll_back().await;
                Vote::No(why)
            }
        }
    }

    /// Rolls back, and returns whether the rollback is confirmed.
    pub(in crate::postgres) async fn roll_back(&mut self) -> bool {
        self.pooled.roll_back().await.is_ok()
    }

    async fn message(&mut self, pool: &AtPool, key: BranchKey, end: End) -> Result<String, String> {
        let known = pool.xa_known();
        let text = |error: crate::error::Error| error.to_string();
        let fence = known.fence(pool).await.map_err(text)?;
        let prefix = known.prefix(pool).await.map_err(text)?;
        let (left, last) = match end {
            End::Prepare => {
                let name = of_branch(prefix, key);
                (self.left, format!("PREPARE TRANSACTION '{name}'"))
            }
            // The branch's deadline no longer applies, but the COMMIT still needs a time limit: the
            // fence row that would block a long-delayed COMMIT is eventually deleted.
            End::CommitOnePhase => {
                let open = clock::now().saturating_duration_since(self.begun);
                (open + limits::XA_ONE_PHASE_WITHIN, "COMMIT".to_owned())
            }
        };
        let session = self.pooled.session().xa;
        let fence = write_fence(fence, key, pool.resource(), session, left);
        Ok(format!("{fence}; SELECT {ID}; {last}"))
    }

    async fn send_message(&mut self, pool: &AtPool, key: BranchKey, message: String) -> Vote {
        // A failed message leaves the session's state unknown. Clear the cached state, so that the
        // next transaction queries it again.
        let session = std::mem::take(self.pooled.session());
        let sent = commit::send(self.pooled.get(), key.xid, message);
        let answer = Watch::new(pool, Some(key.xid), self.backend)
            .over(sent)
            .await;
        pool.learn_from(&answer);
        let Err(failed) = answer else {
            self.pooled.clean();
            if pool.sessions_stay() {
                *self.pooled.session() = session_after_fence(session);
            }
            return Vote::Yes;
        };
        let why = failed.error.to_string();
        if !failed.certain {
            self.pooled.close().await;
            return Vote::Unknown(why);
        }
        let _ = self.pooled.roll_back().await;
        Vote::No(why)
    }
}
