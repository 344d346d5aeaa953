//! Detects a branch that is blocked in the database and reports it to the coordinator, where the
//! lock's holder may in turn be waiting for this transaction.

use std::{
    collections::{HashMap, HashSet},
    convert::Infallible,
    sync::Arc,
    time::Instant,
};

use accede_proto::Xid;
use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use crate::{clock, engine::pool::admission::has_branch, limits, registrar::Registrar};

/// The sessions that wait for a lock, each with those that block it if the database tells.
pub(crate) type Waiting = HashMap<i64, Vec<i64>>;

/// A pool whose branches are reported to the coordinator when they are blocked in the database.
pub(crate) trait Watched: Clone + Send + Sync + 'static {
    fn registrar(&self) -> &Arc<dyn Registrar>;
    fn resource(&self) -> &str;
    fn waiters(&self) -> &Waiters;
    /// Asks the database which sessions are waiting for a lock. Returns `None` if there is no
    /// answer.
    fn waiting_sessions(&self) -> BoxFuture<'_, Option<Waiting>>;
}

/// The latest list of the sessions that wait for a lock. All branches of a pool share it, so that a
/// long queue costs no more queries than a short one. The mutex is held while the database is asked.
#[derive(Debug, Default)]
pub(crate) struct Waiters(Arc<Mutex<Listing>>);

#[derive(Debug, Default)]
struct Listing {
    sessions: Option<Waiting>,
    expires: Option<Instant>,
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
        tokio::select! {
            biased;
            output = &mut work => output,
            never = self.keep_reporting(xid) => match never {},
        }
    }

    /// The future is boxed, because it would otherwise enlarge that of every statement.
    fn keep_reporting(&self, xid: Xid) -> BoxFuture<'_, Infallible> {
        Box::pin(async move {
            loop {
                self.report_if_blocked(xid).await;
                // Each report frees a lock's owner from only the first waiter in the queue.
                let pause = if has_branch(Some(xid)) {
                    limits::OWNER_BLOCKED_AGAIN
                } else {
                    limits::BLOCKED_AGAIN
                };
                sleep(pause).await;
            }
        })
    }

    /// Wraps a statement's output, so that the branch is reported if it is blocked while waiting
    /// for the next item.
    pub(crate) fn watch_steps<'c, T: Send + 'c>(self, steps: BoxStream<'c, T>) -> BoxStream<'c, T>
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
        let Some(blockers) = self.blockers().await else {
            return;
        };
        tracing::debug!(%xid, resource = self.pool.resource(), "branch is blocked in the database");
        let registrar = self.pool.registrar();
        if let Some(turns) = registrar.turns().filter(|_| !blockers.is_empty()) {
            turns.note_blockers(xid, blockers);
        }
        registrar.blocked(xid);
    }

    /// The sessions that are known to be in the branch's way, or `None` if it is just slow. An unknown
    /// answer counts as waiting: a false report only makes other transactions retry, whereas a missing
    /// one may leave both sides waiting until their timeouts.
    async fn blockers(&self) -> Option<Vec<i64>> {
        let Some(backend) = self.backend else {
            return Some(Vec::new());
        };
        let listed = async {
            let mut listing = Arc::clone(&self.pool.waiters().0).lock_owned().await;
            if listing
                .expires
                .is_none_or(|expires| clock::now() >= expires)
            {
                let pool = self.pool.clone();
                // A task of its own outlives this wait. Dropping the query would close the
                // connection that it is testing or opening, so a slow database would be flooded
                // with logins.
                let query = tokio::spawn(async move {
                    let answer =
                        timeout(limits::PHASE_TWO_ACQUIRE_TIMEOUT, pool.waiting_sessions());
                    listing.sessions = answer.await.ok().flatten();
                    listing.expires = Some(clock::now() + limits::BLOCKED_AGAIN);
                    listing
                });
                listing = query.await.ok()?;
            }
            Some(all_blockers(listing.sessions.as_ref()?, backend))
        };
        let answer = timeout(limits::BLOCKED_QUESTION, listed).await;
        answer.ok().flatten().unwrap_or(Some(Vec::new()))
    }
}

/// Whom a session waits for, directly or not, if it waits.
fn all_blockers(waiting: &Waiting, session: i64) -> Option<Vec<i64>> {
    let (mut open, mut seen) = (waiting.get(&session)?.clone(), HashSet::new());
    while let Some(blocker) = open.pop() {
        if seen.insert(blocker) {
            open.extend(waiting.get(&blocker).into_iter().flatten());
        }
    }
    Some(Vec::from_iter(seen))
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::sync::Semaphore;

    use super::*;

    /// A database that answers as many queries as `answers` has permits.
    #[derive(Clone)]
    struct Slow {
        waiters: Arc<Waiters>,
        answers: Arc<Semaphore>,
    }

    impl Watched for Slow {
        fn registrar(&self) -> &Arc<dyn Registrar> {
            unreachable!("the test reports nothing")
        }

        fn resource(&self) -> &'static str {
            "slow"
        }

        fn waiters(&self) -> &Waiters {
            &self.waiters
        }

        fn waiting_sessions(&self) -> BoxFuture<'_, Option<Waiting>> {
            Box::pin(async {
                self.answers.acquire().await.ok()?.forget();
                Some(Waiting::from([(1, vec![2]), (2, vec![3])]))
            })
        }
    }

    fn database(answers: usize) -> Slow {
        Slow {
            waiters: Arc::default(),
            answers: Arc::new(Semaphore::new(answers)),
        }
    }

    #[tokio::test]
    async fn slow_query_is_neither_dropped_nor_repeated() {
        let pool = database(0);
        let watch = Watch::new(&pool, None, Some(3));
        assert!(watch.blockers().await.is_some() && watch.blockers().await.is_some());
        sleep(limits::BLOCKED_AGAIN).await;
        pool.answers.add_permits(2);
        drop(pool.waiters.0.lock().await);
        assert_eq!(pool.answers.available_permits(), 1);
    }

    #[tokio::test]
    async fn waiters_share_their_query() {
        let pool = database(100);
        let blockers = async |backend| Watch::new(&pool, None, Some(backend)).blockers().await;
        assert!(join_all((1..=100).map(blockers)).await[0].is_some());
        // On a busy machine, the list may have expired meanwhile.
        assert!(pool.answers.available_permits() > 90);
    }
}
