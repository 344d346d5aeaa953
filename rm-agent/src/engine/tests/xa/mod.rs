//! The XA test fixture: a product database and an XA pool.

pub(crate) mod beside_at;
pub(crate) mod interrupted;
pub(crate) mod open;
pub(crate) mod prepared;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use sqlx::{Pool, pool::PoolOptions};
use tokio::time::timeout;

use super::{Fixture, TestDatabase, key, run, xid};
use crate::{
    Error,
    engine::{
        AtPool, AtPoolBuilder, XaPool,
        dialect::Concurrent,
        phase_two::{
            finish::{BranchKey, PhaseTwoError, UndoPolicy, XaPhaseTwo},
            ledger,
        },
    },
};

/// A database server, which supports concurrent writers and prepared transactions.
pub(crate) trait Server: TestDatabase + Concurrent {
    /// A query that returns the session's id.
    const SESSION: &'static str;

    /// The start of the statement that sets a session's isolation level.
    const SET_LEVEL: &'static str;

    /// Terminates a session, as an operator could, and waits until it has ended.
    fn terminate(pool: &Pool<Self>, session: i64) -> BoxFuture<'_, ()>;

    /// SQL that creates a trigger `die`, which terminates any session that inserts a matching row.
    fn dies_on_insert(table: &str, condition: &str) -> String;

    /// SQL that drops the trigger `die`.
    fn survives(table: &str) -> String;

    /// SQL that creates a trigger `touch`, which sets the column `note` of each updated row of
    /// `stock`.
    const TOUCH: &'static str;

    /// SQL that drops the trigger `touch`.
    const UNTOUCH: &'static str;

    /// SQL that creates a function `note`, which inserts a row into `heap` and returns 1.
    const NOTE: &'static str;

    /// The command that rolls back a prepared transaction, without the name.
    const ROLL_BACK_PREPARED: &'static str;

    /// Names for other programs' prepared transactions, some of which resemble the agent's.
    fn foreign_names(url: &str, ours: &str) -> Vec<String>;

    /// Prepares a transaction as another program would, and closes its session.
    fn prepare_foreign<'a>(url: &'a str, name: &'a str, sql: &'a str) -> BoxFuture<'a, ()>;

    /// The database's name for a prepared branch that was registered with this payload.
    fn name<'a>(pool: &'a AtPool<Self>, key: BranchKey, payload: &'a [u8])
    -> BoxFuture<'a, String>;
}

const STOCK: &str = "
CREATE TABLE stock (product BIGINT PRIMARY KEY, count BIGINT NOT NULL);
INSERT INTO stock VALUES (1, 10), (2, 20);
CREATE TABLE heap (note TEXT);";

pub(crate) const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";

/// The initial rows of `stock`, as product and count.
pub(crate) const BEFORE: [&str; 2] = ["1,10", "2,20"];
pub(crate) const TAKEN: [&str; 2] = ["1,9", "2,20"];

/// A generous timeout for events that must happen.
pub(crate) const SOON: Duration = Duration::from_secs(60);

pub(crate) struct XaFixture<DB: Server> {
    pub(crate) f: Fixture<DB>,
    pub(crate) xa: XaPool<DB>,
}

/// Options of a pool whose transactions have this isolation level.
pub(crate) fn at_level<DB: Server>(level: &'static str) -> PoolOptions<DB> {
    PoolOptions::new().after_connect(move |connection, _| {
        let set = DB::send(connection, format!("{} {level}", DB::SET_LEVEL));
        Box::pin(async move { set.await.map(drop) })
    })
}

/// Returns the pool's XA implementation of phase two.
pub(crate) fn ends<DB: Server>(pool: &AtPool<DB>) -> &dyn XaPhaseTwo {
    DB::prepares(pool).expect("it prepares")
}

/// Runs a statement in a branch and prepares it.
pub(crate) async fn prepare<DB: Server>(
    xa: &XaPool<DB>,
    number: u64,
    sql: &str,
) -> Result<(), sqlx::Error> {
    let mut tx = xa.begin_in(xid(number)).await?;
    run(&mut tx, sql).await?;
    tx.commit().await
}

impl<DB: Server> XaFixture<DB> {
    pub(crate) async fn new() -> Self {
        Self::with(|builder| builder).await
    }

    pub(crate) async fn with(
        configure: impl FnOnce(AtPoolBuilder<DB>) -> AtPoolBuilder<DB>,
    ) -> Self {
        let f = Fixture::with(STOCK, configure).await;
        // Use a unique cluster id, because it is part of the names of prepared transactions, which
        // must be unique on the server that all test databases share.
        let cluster = *uuid::Uuid::new_v4().as_bytes();
        let tied = ledger::claim_cluster(f.pool.phase_two(), cluster).await;
        tied.expect("tied");
        let xa = f.pool.xa();
        Self { f, xa }
    }

    pub(crate) async fn prepare(&self, number: u64, sql: &str) -> Result<(), sqlx::Error> {
        prepare(&self.xa, number, sql).await
    }

    /// The payload that a branch was registered with, or a dummy if it was not registered.
    pub(crate) fn payload(&self, number: u64) -> Bytes {
        match self.f.registrar.payload(xid(number), 1) {
            none if none.is_empty() => Bytes::from_static(&[0; 8]),
            payload => payload,
        }
    }

    pub(crate) async fn commit_by(
        &self,
        pool: &AtPool<DB>,
        number: u64,
    ) -> Result<(), PhaseTwoError> {
        let payload = self.payload(number);
        ends(pool).commit_prepared(key(number), &payload).await
    }

    pub(crate) async fn commit(&self, number: u64) -> Result<(), PhaseTwoError> {
        self.commit_by(&self.f.pool, number).await
    }

    pub(crate) async fn roll_back_by(
        &self,
        pool: &AtPool<DB>,
        number: u64,
        policy: UndoPolicy,
    ) -> Result<(), PhaseTwoError> {
        let payload = self.payload(number);
        let rolled_back = ends(pool).roll_back_prepared(key(number), &payload, policy);
        rolled_back.await
    }

    pub(crate) async fn roll_back(&self, number: u64) -> Result<(), PhaseTwoError> {
        self.roll_back_by(&self.f.pool, number, UndoPolicy::Check)
            .await
    }

    /// Retries the rollback while a closing session blocks it, as the coordinator does.
    pub(crate) async fn roll_back_patiently(&self, number: u64) {
        let rolled_back = async {
            while let Err(error) = self.roll_back(number).await {
                assert!(matches!(error, PhaseTwoError::Failed { .. }), "{error}");
            }
        };
        let rolled_back = timeout(SOON, rolled_back).await;
        rolled_back.expect("rolled back or barred");
    }

    /// How many prepared transactions this database has.
    pub(crate) async fn prepared(&self) -> u64 {
        let found = ends(&self.f.pool).prepared(Duration::ZERO, 100).await;
        found.expect("reads").ours
    }

    pub(crate) async fn stock(&self) -> Vec<String> {
        let stock = "SELECT product, count FROM stock ORDER BY product";
        self.f.rows(stock).await
    }

    pub(crate) async fn fences(&self) -> Vec<i64> {
        let fences = "SELECT status FROM accede_fence ORDER BY xid, branch_id";
        self.f.numbers(fences).await
    }

    pub(crate) async fn name(&self, number: u64) -> String {
        let payload = self.payload(number);
        DB::name(&self.f.pool, key(number), &payload).await
    }
}

/// Checks what the agent reported to the coordinator after a lost session: that the branch rolled
/// back (`Withdrawn`) if the database sent an error, or that its outcome is unknown (`Doomed`) if
/// the connection just broke.
pub(super) fn assert_doomed_or_withdrawn(f: &Fixture<impl TestDatabase>, error: &sqlx::Error) {
    use super::registrar::Event::{Doomed, Registered, Withdrawn};

    match (&f.registrar.take_events()[..], Error::from_sqlx(error)) {
        ([Registered(..), Doomed(..)], Some(Error::CommitUnknown { .. })) => {}
        ([Registered(..), Withdrawn(..)], None) => {
            assert!(error.as_database_error().is_some(), "{error}");
        }
        (events, _) => panic!("{events:?}: {error}"),
    }
}
