//! Application hooks that run just before a commit or after a transaction ends.

use std::{collections::HashMap, error, panic::AssertUnwindSafe, pin::Pin};

use accede_link::context::{self, NoTransaction};
use accede_proto::Xid;
use parking_lot::Mutex;

use crate::{
    CommitError, Committed, Error, GlobalTransaction, RollBackError, RolledBack, TransactionClient,
    limits::MAX_HOOKS,
};

/// The error with which a hook prevents the commit.
pub type HookError = Box<dyn error::Error + Send + Sync>;

/// How a transaction ended, as far as the process that began it knows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ended {
    /// The transaction committed. All its branches are or will be permanent.
    Committed(Committed),
    /// The transaction rolled back. All its branches are or will be undone.
    RolledBack(RolledBack),
    /// The coordinator never began the transaction, so nothing was changed.
    NeverBegun {
        /// The transaction.
        xid: Xid,
    },
    /// This process does not know the outcome. Query it with [`TransactionClient::outcome`].
    Unknown {
        /// The transaction.
        xid: Xid,
        /// Why the outcome is unknown.
        reason: String,
    },
}

impl Ended {
    pub(crate) fn of_commit(result: &Result<Committed, CommitError>) -> Self {
        match result {
            Ok(committed) => Self::Committed(*committed),
            Err(CommitError::RolledBack(back)) => Self::RolledBack(back.clone()),
            Err(CommitError::NeverBegun { xid, .. }) => Self::NeverBegun { xid: *xid },
            Err(error) => Self::Unknown {
                xid: error.xid(),
                reason: error.to_string(),
            },
        }
    }

    pub(crate) fn of_roll_back(xid: Xid, result: &Result<RolledBack, RollBackError>) -> Self {
        match result {
            Ok(back) => Self::RolledBack(back.clone()),
            Err(RollBackError::Committed(committed)) => Self::Committed(*committed),
            Err(error) => Self::Unknown {
                xid,
                reason: error.to_string(),
            },
        }
    }
}

type Running = Pin<Box<dyn Future<Output = Result<(), HookError>> + Send>>;
type Before = Box<dyn FnOnce() -> Running + Send>;
type After = Box<dyn FnOnce(&Ended) + Send>;

#[derive(Default)]
struct TransactionHooks {
    before: Vec<Before>,
    after: Vec<After>,
    /// The number of hooks added so far, including those that have already run.
    count: usize,
}

/// The hooks of the transactions that this process has begun and not ended.
#[derive(Default)]
pub(crate) struct Hooks(Mutex<HashMap<Xid, TransactionHooks>>);

impl Hooks {
    pub(crate) fn open(&self, xid: Xid) {
        self.0.lock().insert(xid, TransactionHooks::default());
    }

    fn add(&self, xid: Xid, add: impl FnOnce(&mut TransactionHooks)) -> Result<(), Error> {
        let mut all = self.0.lock();
        let hooks = all.get_mut(&xid).ok_or(Error::BegunElsewhere { xid })?;
        if hooks.count >= MAX_HOOKS {
            return Err(Error::TooManyHooks {
                xid,
                limit: MAX_HOOKS,
            });
        }
        hooks.count += 1;
        add(hooks);
        Ok(())
    }

    /// Runs the `before_commit` hooks in the order of registration. A hook may add more hooks.
    pub(crate) async fn before_commit(
        &self,
        transaction: &GlobalTransaction,
    ) -> Result<(), HookError> {
        let xid = transaction.xid();
        loop {
            let next = {
                let mut all = self.0.lock();
                let Some(hooks) = all.get_mut(&xid) else {
                    return Ok(());
                };
                std::mem::take(&mut hooks.before)
            };
            if next.is_empty() {
                return Ok(());
            }
            for hook in next {
                transaction.scope(async move { hook().await }).await?;
            }
        }
    }

    /// Runs the `after_end` hooks. No hooks can be added afterward.
    pub(crate) fn ended(&self, ended: impl FnOnce() -> Ended, xid: Xid) {
        let Some(hooks) = self.0.lock().remove(&xid) else {
            return;
        };
        if hooks.after.is_empty() {
            return;
        }
        let ended = ended();
        for hook in hooks.after {
            // A panicking hook must not change the result that the caller gets.
            if std::panic::catch_unwind(AssertUnwindSafe(|| hook(&ended))).is_err() {
                tracing::error!(%xid, "an `after_end` hook panicked");
            }
        }
    }
}

impl TransactionClient {
    /// Registers `hook` to run just before the current transaction commits.
    ///
    /// The hook runs inside the transaction, so its database writes and service calls are part of
    /// it. Hooks run one at a time, in the order of registration. If one fails, the transaction
    /// rolls back and the commit returns [`CommitError::Prevented`]. Hooks do not run on a
    /// rollback.
    ///
    /// # Errors
    /// [`Error::Required`] outside a transaction, [`Error::BegunElsewhere`] if another process or
    /// client began it, and [`Error::TooManyHooks`].
    pub fn before_commit<F, R>(&self, hook: F) -> Result<(), Error>
    where
        F: FnOnce() -> R + Send + 'static,
        R: Future<Output = Result<(), HookError>> + Send + 'static,
    {
        let hook: Before = Box::new(move || Box::pin(hook()));
        let add = |hooks: &mut TransactionHooks| hooks.before.push(hook);
        self.inner
            .hooks
            .add(running("a hook before the commit")?, add)
    }

    /// Registers `hook` to run after the current transaction ends, whatever the outcome.
    ///
    /// The hook runs exactly once, outside the transaction, even if the guard is dropped. It must
    /// not block. Use it for side effects that are not transactional, such as caches, counters and
    /// wakeups. The hook is lost if the process dies, so work that must happen belongs in a branch.
    ///
    /// # Errors
    /// See [`before_commit`](Self::before_commit).
    pub fn after_end(&self, hook: impl FnOnce(&Ended) + Send + 'static) -> Result<(), Error> {
        let add = |hooks: &mut TransactionHooks| hooks.after.push(Box::new(hook));
        self.inner.hooks.add(running("a hook after the end")?, add)
    }
}

fn running(what: &str) -> Result<Xid, Error> {
    context::current_xid().ok_or_else(|| Error::Required {
        name: what.to_owned(),
        source: NoTransaction,
    })
}
