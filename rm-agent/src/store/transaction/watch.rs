//! Detects a branch that is blocked in the database and reports it to the coordinator, where the
//! lock's holder may in turn be waiting for this transaction.

use std::sync::Arc;

use accede_proto::Xid;
use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::{
    sync::Semaphore,
    time::{interval, sleep, timeout},
};

use crate::{limits, registrar::Registrar};

/// A pool whose branches are reported to the coordinator when they are blocked in the database.
pub(crate) trait Watched: Clone + Send + Sync + 'static {
    fn registrar(&self) -> &Arc<dyn Registrar>;
    fn resource(&self) -> &str;
    /// Limits concurrent queries about whether a statement is waiting for a lock.
    fn questions(&self) -> &Semaphore;
    /// Asks the database whether the session `backend` is waiting for a lock. Returns `None` if
    /// there is no answer.
    fn waits(&self, backend: i64) -> BoxFuture<'_, Option<bool>>;
}

/// Detects when a branch is blocked. Fast work pays nothing: no timer starts before the wait
/// begins, and no query is sent before it has lasted [`limits::BLOCKED_AFTER`].
#[derive(Clone, Debug)]
pub(crate) struct Watch<P> {
    pool: P,
    /// The global transaction, or `None` outside one. Nothing waits at the coordinator for a purely
    /// local transaction, so it is never reported as blocked.
    xid: Option<Xid>,
    /// The branch's database session, once its local transaction has begun.
    backend: Option<i64>,
}

impl<P: Watched> Watch<P> {
    pub(crate) fn new(pool: &P, xid: Option<Xid>, backend: Option<i64>) -> Self {
        Self {
            pool: pool.clone(),
            xid,
            backend,
        }
    }

    /// Runs `work` to completion, and reports the branch periodically while it is blocked.
    pub(crate) async fn over<T>(&self, work: impl Future<Output = T>) -> T {
        let Some(xid) = self.xid else {
            return work.await;
        };
        let mut work = std::pin::pin!(work);
        tokio::select! {
            biased;
            output = &mut work => return output,
            () = sleep(limits::BLOCKED_AFTER) => {}
        }
        let mut again = interval(limits::BLOCKED_AGAIN);
        loop {
            tokio::select! {
                biased;
                output = &mut work => return output,
                _ = again.tick() => {}
            }
            tokio::select! {
                biased;
                output = &mut work => return output,
                () = self.report_if_blocked(xid) => {}
            }
        }
    }

    /// Wraps a statement's output, so that the branch is reported if it is blocked while waiting
    /// for the next item.
    pub(in crate::store) fn watch_steps<'c, T: Send + 'c>(
        self,
        steps: BoxStream<'c, T>,
    ) -> BoxStream<'c, T>
    where
        P: 'c,
    {
        let next = |(watch, mut steps): (Self, BoxStream<'c, T>)| async move {
            let step = watch.over(steps.next()).await?;
            Some((step, (watch, steps)))
        };
        stream::unfold((self, steps), next).boxed()
    }

    async fn report_if_blocked(&self, xid: Xid) {
        if self.is_blocked().await {
            tracing::debug!(%xid, resource = self.pool.resource(), "branch is blocked in the database");
            self.pool.registrar().blocked(xid);
        }
    }

    /// Whether the branch is waiting for a lock rather than just slow. An unknown answer counts as
    /// waiting: a false report only makes other transactions retry, whereas a missing one may leave
    /// both sides waiting until their timeouts.
    async fn is_blocked(&self) -> bool {
        let Some(backend) = self.backend else {
            return true;
        };
        let pool = self.pool.clone();
        // A task of its own outlives this wait. Dropping the query would close the connection that
        // it is testing or opening, so a slow database would be flooded with logins.
        let query = tokio::spawn(async move {
            // Ask about one branch at a time, because the query uses the few connections that phase
            // two needs.
            let turn = timeout(limits::BLOCKED_QUESTION, pool.questions().acquire());
            let _permit = turn.await.ok()?.ok()?;
            let answer = timeout(limits::PHASE_TWO_ACQUIRE_TIMEOUT, pool.waits(backend));
            answer.await.ok()?
        });
        !matches!(
            timeout(limits::BLOCKED_QUESTION, query).await,
            Ok(Ok(Some(false)))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A database that answers as many queries as `answers` has permits.
    #[derive(Clone)]
    struct Slow {
        questions: Arc<Semaphore>,
        answers: Arc<Semaphore>,
    }

    impl Watched for Slow {
        fn registrar(&self) -> &Arc<dyn Registrar> {
            unreachable!("the test reports nothing")
        }

        fn resource(&self) -> &'static str {
            "slow"
        }

        fn questions(&self) -> &Semaphore {
            &self.questions
        }

        fn waits(&self, _: i64) -> BoxFuture<'_, Option<bool>> {
            Box::pin(async {
                self.answers.acquire().await.ok()?.forget();
                Some(false)
            })
        }
    }

    #[tokio::test]
    async fn slow_query_is_neither_dropped_nor_repeated() {
        let [questions, answers] = [1, 0].map(|permits| Arc::new(Semaphore::new(permits)));
        let pool = Slow { questions, answers };
        let watch = Watch::new(&pool, None, Some(1));
        assert!(watch.is_blocked().await && watch.is_blocked().await);
        sleep(limits::BLOCKED_AGAIN).await;
        pool.answers.add_permits(2);
        drop(pool.questions.acquire().await);
        assert_eq!(pool.answers.available_permits(), 1);
    }
}
