//! A tower layer for axum and tonic that makes requests idempotent: a request with an
//! `Idempotency-Key` takes effect once, and every retry gets the same response.
//!
//! The key, the handler's work and its response commit in one local transaction, so a crash cannot
//! leave a request "in progress".

#![expect(private_bounds, reason = "the set of databases is sealed")]

mod refusal;
mod service;

use std::{fmt, ops::DerefMut, sync::Arc};

use accede_link::idempotency::Caller;
use http::request::Parts;
use tokio::sync::{Mutex, MutexGuard, OwnedSemaphorePermit};
use uuid::Uuid;

pub use self::service::Idempotent;
use crate::{
    engine::{AtConnection, AtPool, AtTransaction, tables::messages::inbox::InboxTables},
    error::Error,
};
use accede_link::context::current_xid;

/// The values of the subscription column under which `accede_inbox` stores the idempotency keys of
/// requests and the tokens that were issued.
const REQUESTS: &str = "accede.request";
const TOKENS: &str = "accede.token";

/// The kind of idempotency key that a mutating request must carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Demand {
    Nothing,
    Key,
    Token,
}

/// Makes requests with an `Idempotency-Key` take effect only once. Handlers get a [`Once`] from the
/// request's extensions and do their work in its transaction.
pub struct IdempotencyLayer<DB: InboxTables = sqlx::Postgres> {
    pool: AtPool<DB>,
    demand: Demand,
    caller: Option<Arc<Caller>>,
}

impl<DB: InboxTables> IdempotencyLayer<DB> {
    /// Creates a layer for handlers that use this database. Requests without a key are not
    /// deduplicated.
    #[must_use]
    pub fn new(pool: AtPool<DB>) -> Self {
        Self {
            pool,
            demand: Demand::Nothing,
            caller: None,
        }
    }

    /// Refuses requests without a key, except for GET, HEAD and OPTIONS.
    #[must_use]
    pub fn require_key(mut self) -> Self {
        self.demand = Demand::Key;
        self
    }

    /// Like [`require_key`](Self::require_key), but the key must have been issued by
    /// [`Once::token`].
    #[must_use]
    pub fn require_token(mut self) -> Self {
        self.demand = Demand::Token;
        self
    }

    /// Sets a function that identifies the caller, so that each caller has its own keys. By default
    /// all callers share keys, and a retry gets the stored response only if its `Authorization` and
    /// `Cookie` headers match.
    #[must_use]
    pub fn caller(mut self, caller: impl Fn(&Parts) -> String + Send + Sync + 'static) -> Self {
        self.caller = Some(Arc::new(caller));
        self
    }
}

impl<DB: InboxTables> Clone for IdempotencyLayer<DB> {
    fn clone(&self) -> Self {
        Self {
            pool: self.pool.clone(),
            demand: self.demand,
            caller: self.caller.clone(),
        }
    }
}

impl<DB: InboxTables> fmt::Debug for IdempotencyLayer<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdempotencyLayer")
            .field("demand", &self.demand)
            .finish_non_exhaustive()
    }
}

/// The local transaction of a request. It commits if the handler responds with success, and rolls
/// back otherwise. Inside a global transaction it is a branch.
#[derive(Debug)]
pub struct Once<DB: InboxTables = sqlx::Postgres> {
    pool: AtPool<DB>,
    work: Arc<Mutex<Work<DB>>>,
}

#[derive(Debug)]
struct Work<DB: InboxTables> {
    tx: Option<AtTransaction<DB>>,
    permit: Option<OwnedSemaphorePermit>,
    is_answered: bool,
}

impl<DB: InboxTables> Clone for Once<DB> {
    fn clone(&self) -> Self {
        Self {
            pool: self.pool.clone(),
            work: Arc::clone(&self.work),
        }
    }
}

impl<DB: InboxTables> Once<DB> {
    fn new(pool: AtPool<DB>) -> Self {
        let work = Work {
            tx: None,
            permit: None,
            is_answered: false,
        };
        Self {
            pool,
            work: Arc::new(Mutex::new(work)),
        }
    }

    /// Returns the transaction, for `.execute(&mut *tx)` and `tx.publish(…)`. A second call waits
    /// until the result of the first is dropped.
    ///
    /// # Errors
    /// If no connection is available, or the handler has already responded.
    pub async fn transaction(
        &self,
    ) -> Result<impl DerefMut<Target = AtConnection<DB>> + '_, sqlx::Error> {
        let mut work = self.work.lock().await;
        if work.is_answered {
            let reason = "the handler has already responded to its request".to_owned();
            return Err(Error::Broken { reason }.into());
        }
        if work.tx.is_none() && work.permit.is_none() {
            work.permit = self.pool.admit_request().await?;
        }
        let tx = match (work.tx.take(), current_xid()) {
            (Some(tx), _) => tx,
            (None, Some(_)) => self.pool.begin().await?,
            // External callers have no global transaction, even if the pool requires one.
            (None, None) => self.pool.begin_plain().await?,
        };
        tx.allow_discard();
        Ok(MutexGuard::map(work, |work| &mut **work.tx.insert(tx)))
    }

    /// Issues a key for a later request, for example to embed in a form. The key is valid only if
    /// this request succeeds.
    ///
    /// # Errors
    /// The errors of [`transaction`](Self::transaction), or a database error.
    pub async fn token(&self) -> Result<String, sqlx::Error> {
        let token = Uuid::new_v4();
        DB::note(&mut *self.transaction().await?, token, TOKENS).await?;
        Ok(token.to_string())
    }

    /// Marks the request as responded to, and returns its transaction if one was begun.
    async fn end(self) -> Option<(AtTransaction<DB>, Option<OwnedSemaphorePermit>)> {
        let mut work = self.work.lock().await;
        work.is_answered = true;
        let permit = work.permit.take();
        Some((work.tx.take()?, permit))
    }
}
