//! Lets a global transaction commit only once the writers whose rows it has searched have committed.
//!
//! An empty branch does that: the coordinator waits until the branch is withdrawn, and rolls back if it is
//! doomed. So the dependency outlasts a change of the leader, and the loss of this process.

use accede_proto::{Xid, retryable::UNDONE_ROWS, v1::AwaitWriters};

use super::{AtPool, Dialect};
use crate::{
    context::Kind,
    engine::{transaction::branch::Branch, xa::Ending},
    limits,
    registrar::{Refused, RowLocks},
};

impl<DB: Dialect> AtPool<DB> {
    /// Whether the commit of `searcher` already waits for `writer`.
    pub(super) fn depends_on(&self, searcher: Xid, writer: Xid) -> bool {
        self.searches()
            .dependencies
            .lock()
            .contains(&(searcher, writer))
    }

    /// Makes the commit of `searcher` wait as the request says.
    pub(super) async fn add_dependency(
        &self,
        (searcher, kind): (Xid, Kind),
        request: AwaitWriters,
    ) -> Result<(), Refused> {
        let branch =
            Branch::new(kind, self, Ending::Recorded).expect("a branch with an XID is not plain");
        let (_, mut outcome) = branch
            .register(self, searcher, RowLocks::default(), Vec::new())
            .await?;
        // Dropping it must not let the transaction commit.
        outcome.sent = true;
        let writers = request.writers.iter().copied().filter_map(Xid::from_u64);
        let pairs = Vec::from_iter(writers.map(|writer| (searcher, writer)));
        self.searches().dependencies.lock().extend(&pairs);
        tracing::debug!(xid = %searcher, table = request.table, "a commit will wait for rows that a search has met");
        let pool = self.clone();
        tokio::spawn(async move {
            let failure = pool.first_failure(request).await;
            for pair in &pairs {
                pool.searches().dependencies.lock().remove(pair);
            }
            match failure {
                Some(why) => outcome.doomed(why),
                None => outcome.withdrawn(),
            }
        });
        Ok(())
    }

    /// Waits for the writers, and returns why the searcher must not commit.
    async fn first_failure(&self, mut request: AwaitWriters) -> Option<String> {
        request.wait_limit_ms = u32::try_from(limits::LOCK_WAIT.as_millis()).unwrap_or(u32::MAX);
        (request.until_undone, request.holds_local_locks) = (false, false);
        while !request.writers.is_empty() {
            let awaited = match (self
                .registrar()
                .await_writers(request.clone(), 2 * limits::LOCK_WAIT))
            .await
            {
                Ok(awaited) => awaited,
                Err(refused) => {
                    return Some(format!(
                        "{UNDONE_ROWS}, and their fate is unknown: {}",
                        refused.message
                    ));
                }
            };
            if let Some(writer) = awaited.undone.first().or(awaited.rolling_back.first()) {
                return Some(format!(
                    "{UNDONE_ROWS} of transaction {writer:016x}, which has rolled back; run \
                     the whole transaction again"
                ));
            }
            request.writers = if awaited.is_searcher_decided {
                Vec::new()
            } else {
                awaited.undecided
            };
        }
        None
    }
}
