//! Runs concurrent clients with patterns that are correct on a single database, amid rollbacks and
//! cancels. The final tables must reflect exactly the committed transactions.
//!
//! `ACCEDE_TEST_BANK` sets the number of transactions of each client, and `ACCEDE_TEST_SEED` the
//! seed.

use std::{collections::BTreeMap, time::Duration};

use accede_proto::{Xid, v1::Status};
use accede_rm_agent::{is_retryable, schema};
use accede_test_servers::postgres::Postgres;
use anyhow::Result;
use futures_util::future::try_join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    fixture::Fixture,
    route::{APPLICATION, Route, Routes},
};

/// PostgreSQL settings that make each commit slow enough for a cancel request to hit it, and that
/// log a line after each commit.
const SETTINGS: &str =
    "-c fsync=on -c commit_delay=2000 -c commit_siblings=0 -c log_min_duration_statement=0";

const CLIENTS: u64 = 8;

/// All clients share accounts 1 to 3, whose read-modify-write is protected by `FOR UPDATE`, an
/// advisory lock and a version column respectively. Each client also has its own account, numbered
/// from 10.
const TABLES: &str = "
CREATE TABLE holder (id int PRIMARY KEY);
CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL, version int NOT NULL);
CREATE TABLE request (id serial PRIMARY KEY, key int NOT NULL UNIQUE);
CREATE TABLE voucher (id int PRIMARY KEY);
INSERT INTO holder VALUES (1);
INSERT INTO account SELECT n, 0, 0 FROM generate_series(1, 20) n;
INSERT INTO voucher SELECT generate_series(0, 9999)";

/// The operation that a transaction attempts.
#[derive(Clone, Copy, Debug)]
enum Work {
    /// Reads an account and adds an amount. The optional statement takes a lock that protects the
    /// read.
    Deposit(i32, i32, Option<&'static str>),
    /// Adds an amount with optimistic locking on a version column, in autocommit mode.
    Versioned(i32),
    /// Inserts a request with this key unless it exists, using this conflict clause.
    Request(i32, &'static str),
    /// Deletes this voucher if it exists.
    Redeem(i32),
}

fn setting(name: &str, default: u64) -> u64 {
    let value = std::env::var(name).ok();
    value.map_or(default, |value| {
        value.parse().expect("the variable is a number")
    })
}

impl Work {
    /// Picks a random operation. Its request or voucher key derives from `round`, so that
    /// concurrent clients often use the same key.
    fn choose(random: &mut StdRng, client: i32, round: i32) -> Self {
        let amount = random.random_range(1..1_000);
        match random.random_range(0..8) {
            0 => Self::Deposit(
                1,
                amount,
                Some("SELECT id FROM holder WHERE id = 1 FOR UPDATE"),
            ),
            1 => Self::Deposit(2, amount, Some("SELECT 1 FROM pg_advisory_xact_lock(2)")),
            2 => Self::Versioned(amount),
            3 | 4 => Self::Deposit(10 + client, amount, None),
            5 => Self::Request(round / 2, "ON CONFLICT DO NOTHING"),
            6 => Self::Request(round / 2, ""),
            _ => Self::Redeem(round / 3),
        }
    }

    /// Runs the operation once. Returns false if it must be retried.
    async fn attempt(self, route: &Route, xid: Xid) -> sqlx::Result<bool> {
        match self {
            Self::Deposit(id, amount, lock) => {
                let mut local = route.begin(xid).await?;
                if let Some(lock) = lock {
                    local.run(lock).await?;
                }
                let read = format!("SELECT balance FROM account WHERE id = {id}");
                let balance = local.run(&read).await?.numbers[0] + amount;
                local
                    .run(&format!(
                        "UPDATE account SET balance = {balance} WHERE id = {id}"
                    ))
                    .await?;
                local.commit().await?;
            }
            Self::Versioned(amount) => {
                let read = route
                    .run(xid, "SELECT balance, version FROM account WHERE id = 3")
                    .await?;
                let (balance, version) = (read.numbers[0] + amount, read.numbers[1]);
                let write = format!(
                    "UPDATE account SET balance = {balance}, version = {version} + 1 \
                     WHERE id = 3 AND version = {version}"
                );
                return Ok(route.run(xid, &write).await?.rows == 1);
            }
            Self::Request(key, clause) => {
                let insert = format!("INSERT INTO request (key) VALUES ({key}) {clause}");
                match route.run(xid, &insert).await {
                    Err(sqlx::Error::Database(error)) if error.is_unique_violation() => {}
                    inserted => drop(inserted?),
                }
            }
            Self::Redeem(id) => drop(
                route
                    .run(xid, &format!("DELETE FROM voucher WHERE id = {id}"))
                    .await?,
            ),
        }
        Ok(true)
    }

    async fn succeeds(self, route: &Route, xid: Xid) -> bool {
        for _ in 0..20 {
            match self.attempt(route, xid).await {
                Ok(true) => return true,
                Err(error) if !is_retryable(&error) => return false,
                Ok(false) | Err(_) => {}
            }
        }
        false
    }
}

/// Runs transactions sequentially, without waiting for the previous one to be undone.
async fn client(f: &Fixture, route: &Route, seed: u64, number: u64) -> Result<Vec<(Xid, Work)>> {
    let (mut random, mut all) = (StdRng::seed_from_u64(seed * CLIENTS + number), Vec::new());
    for round in 0..setting("ACCEDE_TEST_BANK", 60) {
        let work = Work::choose(&mut random, number.try_into()?, round.try_into()?);
        let (xid, commits) = (f.begin().await?, random.random_ratio(3, 5));
        let has_succeeded = work.succeeds(route, xid).await;
        f.decide(xid, commits && has_succeeded).await?;
        all.push((xid, work));
    }
    Ok(all)
}

async fn cancel_at_random(f: &Fixture, seed: u64) -> Result<()> {
    let mut random = StdRng::seed_from_u64(seed);
    loop {
        tokio::time::sleep(Duration::from_micros(random.random_range(0..40_000))).await;
        f.number(&format!(
            "SELECT count(pg_cancel_backend(pid)) FROM (
               SELECT pid FROM pg_stat_activity WHERE application_name = '{APPLICATION}' AND state = 'active'
               ORDER BY (pid * {}::int8) % 101 LIMIT 1) one",
            random.random_range(1..101)
        ))
        .await?;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn final_tables_match_the_committed_transactions() -> Result<()> {
    let seed = setting("ACCEDE_TEST_SEED", 1);
    let server = Postgres::start_with(SETTINGS);
    let f = Fixture::on(server.url("postgres")).await?;
    f.client().await?.ok(&[TABLES]).await?;
    schema::capture(&f.url, &[]).await?;
    let routes = Routes::new(&f).await?;
    let clients = (0..CLIENTS).map(|n| client(&f, &routes.both[usize::from(n % 2 == 1)], seed, n));
    let done = tokio::select! {
        done = try_join_all(clients) => done?.concat(),
        failed = cancel_at_random(&f, seed) => return failed,
    };

    // Each key is a query, and each value the number that it must return.
    let (mut expected, mut committed) = (BTreeMap::new(), 0);
    for &(xid, work) in &done {
        let status = f.ended(xid).await?;
        assert_ne!(status, Status::Stuck, "seed {seed}: {xid} {work:?}");
        let counts = i64::from(status == Status::Committed);
        let balance = |id| format!("SELECT balance FROM account WHERE id = {id}");
        let (query, amount, most) = match work {
            Work::Deposit(id, amount, _) => (balance(id), amount, i64::MAX),
            Work::Versioned(amount) => (balance(3), amount, i64::MAX),
            Work::Request(key, _) => (
                format!("SELECT count(*) FROM request WHERE key = {key}"),
                1,
                1,
            ),
            Work::Redeem(id) => (
                format!("SELECT 1 - count(*) FROM voucher WHERE id = {id}"),
                1,
                1,
            ),
        };
        let sum = expected.entry(query).or_insert(0);
        *sum = most.min(*sum + counts * i64::from(amount));
        committed += counts;
    }
    let mut wrong = Vec::new();
    for (query, expected) in expected {
        let found = f.number(&query).await?;
        wrong.extend((found != expected).then(|| format!("{query}: {found}, not {expected}")));
    }
    assert!(wrong.is_empty(), "seed {seed}: {wrong:#?}");
    assert!(
        committed > i64::try_from(done.len())? / 5,
        "only {committed} committed"
    );
    assert_eq!(
        f.number("SELECT count(*) FROM undo_log WHERE log_status = 0")
            .await?,
        0
    );
    routes.agent.shutdown().await;
    Ok(())
}
