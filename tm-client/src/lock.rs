//! Named distributed locks, for mutual exclusion across processes.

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
    Error, Options, Outcome, TransactionClient, clock, limits, options::check_name, retry::Reply,
};

tokio::task_local! {
    static CURRENT_LOCK: Arc<Held>;
}

/// A held lock, and the enclosing lock under which it was acquired.
#[derive(Debug)]
struct Held {
    xid: Xid,
    name: String,
    outer: Option<Arc<Held>>,
}

/// Returns the XID of the innermost lock whose [`Lock::run`] encloses the current task.
pub(crate) fn current() -> Option<Xid> {
    CURRENT_LOCK.try_with(|held| held.xid).ok()
}

impl TransactionClient {
    /// Requests the lock with this name. Await the result to acquire it. Waiters are served in
    /// order.
    ///
    /// The lock is held until it is released or this client's lease ends. It is reentrant for code
    /// inside [`Lock::run`].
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

/// A request for a named lock. Await it to acquire the lock.
#[derive(Debug)]
#[must_use = "the lock is acquired only when this request is awaited"]
pub struct LockRequest {
    client: TransactionClient,
    name: String,
    wait: Duration,
    shared: bool,
    permits: Option<u32>,
}

impl LockRequest {
    /// Sets how long to wait for the lock before failing with [`Error::LockBusy`]. Defaults to
    /// [`limits::DEFAULT_LOCK_WAIT`].
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Fails immediately if the lock is not available.
    pub fn try_now(self) -> Self {
        self.wait(Duration::ZERO)
    }

    /// Requests the lock in shared mode, which allows other shared holders.
    pub fn shared(self) -> Self {
        Self {
            shared: true,
            permits: None,
            ..self
        }
    }

    /// Allows up to `permits` concurrent holders, like a semaphore. If the holders disagree on the
    /// number, the lowest applies.
    pub fn permits(self, permits: u32) -> Self {
        Self {
            shared: false,
            permits: Some(permits),
            ..self
        }
    }

    async fn take(self) -> Result<Lock, Error> {
        let outer = CURRENT_LOCK.try_with(Arc::clone).ok();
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
            let problem = "is 0; it must be at least 1".to_owned();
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
        // From here on, dropping this future releases the lock or leaves its queue.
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
            .request(Body::TakeLock(take), wait + inner.timeouts.decision, read)
            .await;
        lock.token = Some(answer.map_err(|failed| match failed.refusal() {
            Some(refusal) if refusal.code() == Code::LockWaitTimedOut => Error::LockBusy {
                name: name(),
                holder: Xid::from_u64(refusal.holder),
            },
            Some(refusal) if refusal.code() == Code::AlreadyDecided => {
                Error::LockLost { name: name() }
            }
            _ => failed.into_error(format!("acquire the lock {:?}", self.name)),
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

/// A lock that this process holds. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "dropping the lock releases it"]
pub struct Lock {
    client: TransactionClient,
    held: Arc<Held>,
    /// The fencing token, or `None` while the lock is being acquired.
    token: Option<u64>,
    is_ending: bool,
}

impl Lock {
    /// Returns the lock's id, as shown to operators.
    #[must_use]
    pub fn xid(&self) -> Xid {
        self.held.xid
    }

    /// Returns the fencing token, which is greater than that of every earlier holder. A system that
    /// you write to outside global transactions should reject tokens lower than the highest it has
    /// seen.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token.unwrap_or_default()
    }

    /// Runs `work` under the lock.
    ///
    /// Transactions that `work` begins commit only while the lock is held, even if this process is
    /// paused in the meantime. A task that `work` spawns must also call this method.
    ///
    /// # Errors
    /// [`Error::LockLost`] if the lock is [lost](Self::lost). `work` is then dropped immediately.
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
            done = CURRENT_LOCK.scope(Arc::clone(&self.held), work) => Ok(done),
        }
    }

    /// Completes when the holder must stop: two thirds of the lease have passed without a renewal,
    /// or an operator has revoked the lock.
    pub async fn lost(&self) {
        let lease_runs_out = async {
            while let Some(until) = self.safe_until().filter(|until| *until > clock::now()) {
                sleep_until(until).await;
            }
        };
        let is_revoked = async {
            loop {
                tokio::time::sleep(limits::LOCK_CHECK_INTERVAL).await;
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
            () = is_revoked => {}
        }
    }

    fn safe_until(&self) -> Option<Instant> {
        self.client.inner.worker.safe_until(self.xid())
    }

    /// Releases the lock. Undecided transactions that were begun under it roll back.
    ///
    /// # Errors
    /// [`Error::LockLost`] if the lock was already lost. After [`Error::Unanswered`], the release
    /// continues in the background.
    pub async fn release(mut self) -> Result<(), Error> {
        let (name, has_lease) = (self.held.name.clone(), self.safe_until().is_some());
        let reason = match timeout(self.client.inner.timeouts.decision, self.end()).await {
            // The coordinator forgets a released lock immediately, so `Forgotten` can mean that the
            // first response was lost.
            Ok(Ok(Reply::Outcome(Outcome::Committed(_)))) => return Ok(()),
            Ok(Ok(Reply::Outcome(Outcome::Forgotten))) if has_lease => return Ok(()),
            Ok(Ok(Reply::Outcome(_))) => return Err(Error::LockLost { name }),
            Ok(Ok(Reply::Refused(refusal))) => refusal.message,
            Ok(Ok(Reply::NoResponse(reason))) => reason,
            Ok(Err(_)) | Err(_) => "the request timed out".to_owned(),
        };
        Err(Error::Unanswered {
            doing: format!("release the lock {name:?}"),
            reason,
        })
    }

    /// Releases the lock in a task that retries until the coordinator responds. A lock has no
    /// timeout, so giving up would leave it held for as long as this process lives.
    fn end(&mut self) -> JoinHandle<Reply> {
        self.is_ending = true;
        let (inner, xid) = (Arc::clone(&self.client.inner), self.xid());
        inner.worker.forget(xid);
        let body = match self.token {
            Some(_) => Body::Commit(v1::CommitRequest { xid: xid.as_u64() }),
            None => Body::RollBack(v1::RollBackRequest {
                xid: xid.as_u64(),
                reason: "the lock was not acquired".to_owned(),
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
