//! The pool for XA transactions.

use std::{fmt, time::Duration};

use accede_link::context::TransactionContext;
use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::Pool;

use super::{
    Ending,
    kept_open::KeptOpen,
    open::{self, End, KeepsOpen, Open, Vote},
    transaction::{XaConnection, XaTransaction},
};
use crate::{
    context::Kind,
    engine::{
        dialect::Concurrent,
        phase_two::finish::BranchKey,
        pool::{AtPool, replaceable::Replaceable},
        transaction::{AtTransaction, branch::Branch, retry, writes::Writes},
    },
    error::Error,
};

/// A pool's XA state.
pub(crate) struct XaState<DB: Concurrent> {
    known: Replaceable<DB::XaFacts>,
    kept_open: KeptOpen<Open<DB::Local>>,
}

impl<DB: Concurrent> Default for XaState<DB> {
    fn default() -> Self {
        Self {
            known: Replaceable::default(),
            kept_open: KeptOpen::default(),
        }
    }
}

impl<DB: Concurrent> AtPool<DB> {
    /// Returns an XA pool that shares this pool's connections.
    #[must_use]
    pub fn xa(&self) -> XaPool<DB> {
        XaPool { at: self.clone() }
    }

    /// The cached facts about the database's XA support.
    pub(crate) fn xa_known(&self) -> &DB::XaFacts {
        DB::xa(self).known.get()
    }

    /// Clears the cached facts after the database was replaced or has moved to another cluster,
    /// which changes the names of prepared transactions.
    pub(crate) fn renew_xa(&self) {
        DB::xa(self).known.renew();
    }

    /// Sets how many branches may be kept open. The limit is lowered if the pool would have too few
    /// connections left for other work.
    pub(crate) fn keep_open(&self, most: usize) {
        let connections = self.sqlx_pool().options().get_max_connections();
        DB::xa(self).kept_open.allow_of(connections, most);
    }

    /// Stops keeping branches open, and prepares those that are open.
    pub(crate) async fn end_open(&self) {
        open::end_all(self).await;
    }
}

impl<DB: Concurrent> KeepsOpen for AtPool<DB> {
    type Local = DB::Local;

    fn kept_open(&self) -> &KeptOpen<Open<DB::Local>> {
        &DB::xa(self).kept_open
    }

    fn has_waiters(&self) -> bool {
        AtPool::has_waiters(self)
    }

    async fn end_local(&self, key: BranchKey, local: &mut DB::Local, end: End) -> Vote {
        DB::end_local(self, key, local, end).await
    }

    async fn roll_back_local(local: &mut DB::Local) -> bool {
        DB::roll_back_local(local).await
    }
}

/// A pool whose transactions take part in global transactions through the database's own two-phase
/// commit. Created by [`AtPool::xa`], and cheap to clone.
///
/// A branch is prepared (`PREPARE TRANSACTION` on PostgreSQL, `XA PREPARE` on MariaDB) and holds
/// its local locks until the global transaction is decided. Its writes are invisible until the
/// global transaction commits.
///
/// Statements run unchanged, including those that AT refuses. See `docs/guides/xa.md` for costs and
/// operational concerns.
pub struct XaPool<DB: Concurrent> {
    at: AtPool<DB>,
}

impl<DB: Concurrent> Clone for XaPool<DB> {
    fn clone(&self) -> Self {
        Self {
            at: self.at.clone(),
        }
    }
}

impl<DB: Concurrent> fmt::Debug for XaPool<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("XaPool")
            .field("resource", &self.at.resource())
            .finish_non_exhaustive()
    }
}

impl<DB: Concurrent> XaPool<DB> {
    /// Returns the resource name, which identifies this database to operators.
    #[must_use]
    pub fn resource(&self) -> &str {
        self.at.resource()
    }

    /// Returns the underlying sqlx pool, for work that must never join a global transaction.
    #[must_use]
    #[track_caller]
    pub fn plain(&self) -> &Pool<DB> {
        self.at.plain()
    }

    /// Checks that the database supports prepared transactions and has Accede's tables. The first
    /// branch runs this check automatically.
    ///
    /// # Errors
    /// [`Error::PreparedOff`] and [`Error::Configuration`] name the setting to change.
    /// [`Error::Schema`] names what is missing and the command that creates it. [`Error::Database`]
    /// means that the database is unreachable.
    pub async fn check(&self) -> Result<(), Error> {
        DB::check_xa(&self.at).await
    }

    /// Checks the database, and applies backpressure while phase two has a backlog.
    async fn ready(&self) -> Result<(), Error> {
        self.check().await?;
        self.at.registrar().caught_up(self.resource()).await;
        Ok(())
    }

    /// Begins a transaction: a branch of the current task's global transaction, or a plain local
    /// transaction if there is none. In a task that may have lost its transaction, it is read-only.
    ///
    /// # Errors
    /// Any error from [`check`](Self::check), or [`sqlx::Error::PoolTimedOut`] if no connection can be
    /// acquired in time. [`Error::Configuration`] in a [`global_lock`](crate::global_lock) scope
    /// outside a global transaction, because XA does not know which rows to check.
    pub async fn begin(&self) -> Result<XaTransaction<DB>, sqlx::Error> {
        self.begin_as(self.at.kind()).await
    }

    /// Begins a branch of the global transaction `xid`, regardless of the current task's
    /// transaction.
    ///
    /// # Errors
    /// Any error from [`check`](Self::check), or [`sqlx::Error::PoolTimedOut`] if no connection can be
    /// acquired in time.
    pub async fn begin_in(&self, xid: Xid) -> Result<XaTransaction<DB>, sqlx::Error> {
        self.begin_as(Kind::Branch(TransactionContext::new(xid)))
            .await
    }

    /// Begins an XA transaction on tables that AT branches also write.
    ///
    /// The branch is prepared like one from [`begin`](Self::begin), and also takes global row locks
    /// on the rows it writes, as AT does. Without them, it could build on changes that an AT branch
    /// has committed locally and will undo.
    ///
    /// Its statements are therefore analyzed like those of an AT branch and return row images, and
    /// statements that AT refuses are refused here too. No undo record is written. Outside a global
    /// transaction, this is the same as [`AtPool::begin`].
    ///
    /// # Errors
    /// Any error from [`check`](Self::check), or [`sqlx::Error::PoolTimedOut`] if no connection can be
    /// acquired in time.
    pub async fn begin_beside_at(&self) -> Result<AtTransaction<DB>, sqlx::Error> {
        self.begin_beside_at_with(self.at.kind()).await
    }

    /// Like [`begin_beside_at`](Self::begin_beside_at), but in the global transaction `xid`,
    /// regardless of the current task's transaction.
    ///
    /// # Errors
    /// The same as for [`begin_beside_at`](Self::begin_beside_at).
    pub async fn begin_beside_at_in(&self, xid: Xid) -> Result<AtTransaction<DB>, sqlx::Error> {
        self.begin_beside_at_with(Kind::Branch(TransactionContext::new(xid)))
            .await
    }

    async fn begin_beside_at_with(&self, kind: Kind) -> Result<AtTransaction<DB>, sqlx::Error> {
        if let Kind::Branch(_) = kind {
            Box::pin(self.ready()).await?;
        }
        self.at.begin_as(kind, Ending::Prepared).await
    }

    async fn begin_as(&self, kind: Kind) -> Result<XaTransaction<DB>, sqlx::Error> {
        let writes = Writes::of_transaction(kind);
        let checked_as = match kind {
            // The database keeps an XA branch's locks, so an ordinary write needs no check.
            Kind::Plain | Kind::Ordinary => Kind::Plain,
            Kind::ReadOnly => kind,
            Kind::Branch(_) => Box::pin(self.ready()).await.map(|()| kind)?,
            Kind::Checked(_) => {
                return Err(Error::Configuration(
                    "an XA pool cannot check row locks, which a global_lock scope requires: \
                     use the AT pool there"
                        .to_owned(),
                )
                .into());
            }
        };
        let pooled = Box::pin(self.at.acquire_for(checked_as)).await?;
        let branch = Branch::new(checked_as, &self.at, Ending::Prepared);
        let connection = XaConnection::new(self.at.clone(), pooled, (kind, branch), writes);
        Ok(XaTransaction(Box::new(connection)))
    }

    /// Runs `work` in a transaction and commits it, like [`AtPool::run`].
    ///
    /// The whole transaction is retried a bounded number of times after a transient failure, so
    /// `work` must be safe to run more than once.
    ///
    /// # Errors
    /// The last error from `work` or from the commit.
    pub async fn run<T, E, F>(&self, mut work: F) -> Result<T, E>
    where
        F: for<'t> FnMut(&'t mut XaTransaction<DB>) -> BoxFuture<'t, Result<T, E>>,
        E: From<sqlx::Error>,
    {
        self.run_with(&(), |transaction, ()| work(transaction))
            .await
    }

    /// Like [`run`](Self::run), but passes a borrowed value to `work`. Use a tuple for several
    /// values.
    ///
    /// # Errors
    /// The last error from `work` or from the commit.
    pub async fn run_with<S: ?Sized, T, E, F>(&self, with: &S, work: F) -> Result<T, E>
    where
        F: for<'t> FnMut(&'t mut XaTransaction<DB>, &'t S) -> BoxFuture<'t, Result<T, E>>,
        E: From<sqlx::Error>,
    {
        let lock_wait: Duration = self.at.lock_wait_limit();
        retry::repeat(lock_wait, || self.begin(), with, work).await
    }
}
