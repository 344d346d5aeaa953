//! Named locks: one at a time does a job, whatever process it runs in.

use std::{pin::Pin, sync::Arc, time::Duration};

use accede_link::context;
use accede_proto::{
    Xid,
    v1::{self, refusal::Code, transaction_event, transaction_request::Body},
};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};

use crate::{
    Error, Options, Outcome, TransactionClient, ask::Told, clock, limits, options::check_name,
};

tokio::task_local! {
    static UNDER: Arc<Held>;
}

/// A lock, and the one that it was taken under.
#[derive(Debug)]
struct Held {
    xid: Xid,
    name: String,
    outer: Option<Arc<Held>>,
}

/// The innermost lock whose [`Lock::run`] the running task is in.
pub(crate) fn current() -> Option<Xid> {
    UNDER.try_with(|held| held.xid).ok()
}

impl TransactionClient {
    /// Asks for the lock of this name. Await the result to take it; those who wait are served in turn.
    ///
    /// It lasts until it is released, or this client's lease ends. Code inside [`Lock::run`] can take it again.
    pub fn lock(&self, name: impl Into<String>) -> LockRequest {
        LockRequest {
            client: self.clone(),
            name: name.into(),
            wait: limits::DEFAULT_LOCK_WAIT,
            shared: false,
            permits: None,
        }
    }
}

/// Which lock is wanted, and how. Awaiting it takes the lock.
#[derive(Debug)]
#[must_use = "a lock is taken when this is awaited"]
pub struct LockRequest {
    client: TransactionClient,
    name: String,
    wait: Duration,
    shared: bool,
    permits: Option<u32>,
}

impl LockRequest {
    /// How long to wait while others have it, before [`Error::LockBusy`]; [`limits::DEFAULT_LOCK_WAIT`].
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Does not wait while others have it.
    pub fn try_now(self) -> Self {
        self.wait(Duration::ZERO)
    }

    /// Others may hold it shared at the same time.
    pub fn shared(self) -> Self {
        Self {
            shared: true,
            permits: None,
            ..self
        }
    }

    /// So many may hold it at the same time. Where they disagree, the lowest number counts.
    pub fn permits(self, permits: u32) -> Self {
        Self {
            shared: false,
            permits: Some(permits),
            ..self
        }
    }

    async fn take(self) -> Result<Lock, Error> {
        let outer = UNDER.try_with(Arc::clone).ok();
        self.check(outer.as_deref())?;
        let began = clock::now();
        loop {
            let left = self.wait.saturating_sub(clock::now() - began);
            match self
                .ask(outer.clone(), left.min(limits::LOCK_WAIT_AT_ONCE))
                .await
            {
                Err(Error::LockBusy { .. }) if left > limits::LOCK_WAIT_AT_ONCE => {}
                taken => return taken,
            }
        }
    }

    fn check(&self, outer: Option<&Held>) -> Result<(), Error> {
        check_name("the lock's name", &self.name)?;
        if self.permits == Some(0) {
            let problem = "is 0; at least one must be able to hold it".to_owned();
            return Err(Error::InvalidOption {
                option: "the lock's number of permits",
                problem,
            });
        }
        let is_held = std::iter::successors(outer, |held| held.outer.as_deref())
            .any(|held| held.name == self.name);
        match context::joinable() {
            Some(around) if !is_held => Err(Error::LockInTransaction {
                name: self.name.clone(),
                xid: around.xid(),
            }),
            _ => Ok(()),
        }
    }

    async fn ask(&self, outer: Option<Arc<Held>>, wait: Duration) -> Result<Lock, Error> {
        let (client, name) = (self.client.clone(), self.name.clone());
        let (xid, _) = client.announce(&Options::new(name.clone()), None).await?;
        let take = v1::TakeLock {
            xid: xid.as_u64(),
            wait_ms: wait.as_millis() as u32,
            shared: self.shared,
            permits: self.permits.unwrap_or(0),
        };
        // From here on, dropping this future gives the lock up.
        let mut lock = Lock {
            client,
            held: Arc::new(Held { xid, name, outer }),
            token: None,
            is_ending: false,
        };
        let (inner, name) = (&self.client.inner, || self.name.clone());
        let read = |answer| match answer {
            transaction_event::Body::HeldLock(held) => Some(held.token),
            _ => None,
        };
        let answer = inner
            .request(Body::TakeLock(take), wait + inner.patience.decision, read)
            .await;
        lock.token = Some(answer.map_err(|failed| match failed.refusal() {
            Some(refusal) if refusal.code() == Code::LockWaitTimedOut => Error::LockBusy {
                name: name(),
                holder: Xid::from_u64(refusal.holder),
            },
            Some(refusal) if refusal.code() == Code::AlreadyDecided => {
                Error::LockLost { name: name() }
            }
            _ => failed.into_error(format!("take the lock {:?}", self.name)),
        })?);
        Ok(lock)
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<Lock, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.take())
    }
}

/// A lock that this process has taken. Dropping it releases it in the background.
#[derive(Debug)]
#[must_use = "dropping the lock releases it"]
pub struct Lock {
    client: TransactionClient,
    held: Arc<Held>,
    /// `None` while it is being asked for.
    token: Option<u64>,
    is_ending: bool,
}

impl Lock {
    /// Its id, as operators see it.
    #[must_use]
    pub fn xid(&self) -> Xid {
        self.held.xid
    }

    /// The fencing token: above those of all earlier holders. Whatever is written outside of global
    /// transactions should refuse lower ones than it has seen.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token.unwrap_or_default()
    }

    /// Runs `work` under the lock. Transactions that it begins commit only while the lock is held, even if
    /// this process sleeps meanwhile. A task that it spawns must call this, too.
    ///
    /// # Errors
    /// [`Error::LockLost`]: `work` was dropped as soon as the lock was [lost](Self::lost).
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        if let Some(around) = context::joinable().filter(|_| current().is_none()) {
            return Err(Error::LockInTransaction {
                name: self.held.name.clone(),
                xid: around.xid(),
            });
        }
        tokio::select! {
            biased;
            () = self.lost() => Err(Error::LockLost { name: self.held.name.clone() }),
            done = UNDER.scope(Arc::clone(&self.held), work) => Ok(done),
        }
    }

    /// Waits until the holder must stop: two thirds of the lease have passed without a renewal, or an
    /// operator has taken the lock away.
    pub async fn lost(&self) {
        let lease_runs_out = async {
            while let Some(until) = self.safe_until().filter(|until| *until > clock::now()) {
                sleep_until(until).await;
            }
        };
        let is_taken_away = async {
            loop {
                tokio::time::sleep(limits::LOCK_LOOK).await;
                if !matches!(
                    self.client.outcome(self.xid()).await,
                    Ok(Outcome::Active) | Err(_)
                ) {
                    return;
                }
            }
        };
        tokio::select! {
            () = lease_runs_out => {}
            () = is_taken_away => {}
        }
    }

    fn safe_until(&self) -> Option<Instant> {
        self.client.inner.worker.safe_until(self.xid())
    }

    /// Releases it. Transactions under it that are still undecided roll back.
    ///
    /// # Errors
    /// [`Error::LockLost`]: it was lost before. [`Error::Unanswered`]: the release goes on in the background.
    pub async fn release(mut self) -> Result<(), Error> {
        let (name, has_lease) = (self.held.name.clone(), self.safe_until().is_some());
        let reason = match timeout(self.client.inner.patience.decision, self.end()).await {
            // A lock that was released is forgotten at once: the first answer may have been lost.
            Ok(Ok(Told::Outcome(Outcome::Committed(_)))) => return Ok(()),
            Ok(Ok(Told::Outcome(Outcome::Forgotten))) if has_lease => return Ok(()),
            Ok(Ok(Told::Outcome(_))) => return Err(Error::LockLost { name }),
            Ok(Ok(Told::Refused(refusal))) => refusal.message,
            Ok(Ok(Told::Silence(reason))) => reason,
            Ok(Err(_)) | Err(_) => "no answer came in time".to_owned(),
        };
        Err(Error::Unanswered {
            doing: format!("release the lock {name:?}"),
            reason,
        })
    }

    /// Asks until the coordinator has answered. A lock has no time-out: a release that was given up would
    /// leave it held for as long as this process lives.
    fn end(&mut self) -> JoinHandle<Told> {
        self.is_ending = true;
        let (inner, xid) = (Arc::clone(&self.client.inner), self.xid());
        inner.worker.forget(xid);
        let body = match self.token {
            Some(_) => Body::Commit(v1::CommitRequest { xid: xid.as_u64() }),
            None => Body::RollBack(v1::RollBackRequest {
                xid: xid.as_u64(),
                reason: "the lock was not taken".to_owned(),
            }),
        };
        let asking = async move { inner.ask(xid, body, limits::RELEASE_PATIENCE, true).await };
        self.client.inner.runtime.spawn(asking)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if !self.is_ending {
            drop(self.end());
        }
    }
}
