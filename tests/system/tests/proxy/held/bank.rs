//! Moves money between two databases, and kills a process at each step of the global commit.
//!
//! Recovery takes seconds, so every combination runs only with `ACCEDE_TEST_ALL_KILLS=1`.

use std::time::Duration;

use accede_proto::{
    Xid,
    v1::{Decision, Outcome, Status},
};
use accede_test_servers::{postgres::Postgres, until};
use accede_tests::{daemon::Daemon, setting};
use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::service::Database;
use crate::{
    client::Client,
    fixture::{Fixture, Proxy},
    tripwire::{Exchange, Point, Tripwire},
};

const TABLES: &str = "
CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL);
CREATE TABLE entry (xid text PRIMARY KEY, account int NOT NULL, amount int NOT NULL);
INSERT INTO account SELECT n, 0 FROM generate_series(1, 3) n";

const WRONG_BALANCES: &str = "SELECT count(*) FROM account
    WHERE balance <> (SELECT coalesce(sum(amount), 0) FROM entry WHERE account = id)";

const WRITE: Exchange = ("INSERT INTO entry", "INSERT 0 1");
const PREPARE: Exchange = ("PREPARE TRANSACTION", "PREPARE TRANSACTION\0");
const COMMIT_PREPARED: Exchange = ("COMMIT PREPARED", "COMMIT PREPARED\0");
const COMMIT_LAST: Exchange = ("COMMIT\0", "COMMIT\0");

/// How many transfers run at once.
const TRANSFERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Proxy(usize),
    Coordinator,
    Database(usize),
}

const VICTIMS: [Victim; 5] = [
    Victim::Proxy(0),
    Victim::Coordinator,
    Victim::Database(1),
    Victim::Proxy(1),
    Victim::Database(0),
];

/// One of the two databases.
struct Side {
    server: Postgres,
    database: Database,
    tripwire: Tripwire,
    flags: &'static [&'static str],
}

struct Bank {
    f: Fixture,
    sides: [Side; 2],
}

/// The processes that are replaced when they are killed.
struct Processes {
    coordinator: Option<Daemon>,
    proxies: [Proxy; 2],
}

impl Side {
    async fn new(name: &str, flags: &'static [&'static str]) -> Result<Self> {
        let server = Postgres::start_with(match flags {
            ["--commit-last"] => "-c max_prepared_transactions=0",
            _ => "-c max_prepared_transactions=10",
        });
        let mut database = Database::on(&server, name).await?;
        database.client().await?.ok(&[TABLES]).await?;
        if flags == ["--mode", "at"] {
            database.capture().await?;
        }
        let tripwire = Tripwire::unarmed(&database.url).await?;
        Ok(Self {
            server,
            database,
            tripwire,
            flags,
        })
    }

    async fn proxy(&self, f: &Fixture) -> Result<Proxy> {
        f.held_proxy(&self.tripwire.url, self.flags).await
    }
}

impl Bank {
    /// Returns what the coordinator has answered to the request for a decision.
    async fn transfer(
        &self,
        xid: Xid,
        clients: [Client; 2],
        account: i32,
        amount: i32,
    ) -> Result<Outcome> {
        let mut has_succeeded = true;
        for (mut client, amount) in clients.into_iter().zip([-amount, amount]) {
            let update =
                format!("UPDATE account SET balance = balance + {amount} WHERE id = {account}");
            let insert = format!("INSERT INTO entry VALUES ('{xid}', {account}, {amount})");
            let read = format!("SELECT 1 FROM account WHERE id = {account}");
            for (sql, expected) in [
                (read, "row 1, SELECT 1, idle"),
                (update, "UPDATE 1, idle"),
                (insert, "INSERT 0 1, idle"),
            ] {
                has_succeeded = has_succeeded
                    && client
                        .run(&sql)
                        .await
                        .is_ok_and(|answer| answer == expected);
            }
        }
        until(async || self.f.decide(xid, has_succeeded).await).await
    }

    async fn kill(
        &self,
        processes: &mut Processes,
        victim: Victim,
        release: impl FnOnce(),
    ) -> Result<()> {
        match victim {
            Victim::Proxy(side) => {
                processes.proxies[side].signal(rustix::process::Signal::KILL)?;
                release();
                processes.proxies[side] = self.sides[side].proxy(&self.f).await?;
            }
            Victim::Coordinator => {
                let last = processes.coordinator.take().context("it is running")?;
                let port = last.addr.port();
                last.kill()?;
                release();
                let data = self.f.home.path().join("data");
                processes.coordinator = Some(Daemon::start(&data, port).await?);
            }
            Victim::Database(side) => {
                self.sides[side].server.down();
                release();
                self.sides[side].server.up();
            }
        }
        Ok(())
    }

    /// Starts transfers, and runs `disturb` beside them.
    async fn round(
        &self,
        processes: &mut Processes,
        random: &mut StdRng,
        disturb: impl AsyncFnOnce(&mut Processes) -> Result<()>,
    ) -> Result<Vec<Outcome>> {
        let mut transfers = Vec::new();
        for _ in 0..TRANSFERS {
            let xid = until(async || self.f.begin_for(Duration::from_secs(60)).await).await?;
            let [first, second] = &processes.proxies;
            let clients = [first.app_in(xid).await?, second.app_in(xid).await?];
            let (account, amount) = (random.random_range(1..=3), random.random_range(1..100));
            transfers.push(self.transfer(xid, clients, account, amount));
        }
        let (reported, ()) = tokio::try_join!(try_join_all(transfers), disturb(processes))?;
        self.audit(&reported).await?;
        Ok(reported)
    }

    /// Runs rounds until one commits in full, so that the next one reaches any step.
    async fn recover(&self, processes: &mut Processes, random: &mut StdRng) -> Result<()> {
        let commits = |outcome: &Outcome| outcome.decision() == Decision::Commit;
        for _ in 0..10 {
            let reported = self.round(processes, random, async |_| Ok(())).await?;
            if reported.iter().all(commits) {
                return Ok(());
            }
        }
        bail!("transfers still fail")
    }

    async fn audit(&self, reported: &[Outcome]) -> Result<()> {
        for outcome in reported {
            let xid = Xid::from_u64(outcome.xid).context("no XID")?;
            let status = self.f.ended(xid).await?;
            let is_true = match outcome.decision() {
                Decision::Commit => status == Status::Committed,
                Decision::RollBack => status == Status::RolledBack,
                Decision::Unspecified => status != Status::Stuck,
            };
            ensure!(is_true, "{xid} is {status:?} after {outcome:?}");
            for Side { database, .. } in &self.sides {
                let entries = format!("SELECT count(*) FROM entry WHERE xid = '{xid}'");
                let found = database.client().await?.value(&entries).await?;
                ensure!(
                    (found == "1") == (status == Status::Committed),
                    "{xid} is {status:?}, with {found} entries in {}",
                    database.url
                );
            }
        }
        for Side { database, .. } in &self.sides {
            let mut direct = database.client().await?;
            // This waits for any transaction that is still open or prepared.
            direct.ok(&["BEGIN; LOCK account; COMMIT"]).await?;
            for sql in [WRONG_BALANCES, "SELECT count(*) FROM pg_prepared_xacts"] {
                ensure!(
                    direct.value(sql).await? == "0",
                    "{sql}, in {}",
                    database.url
                );
            }
        }
        Ok(())
    }
}

/// Kills each victim before and after the database runs each step, which is the statement of a side.
/// Only the `usual` kills happen unless the run is long.
async fn survive(
    flags: [&'static [&'static str]; 2],
    steps: &[(usize, Exchange)],
    usual: &[(Exchange, Point, Victim)],
) -> Result<()> {
    let seed = setting("ACCEDE_TEST_SEED", 1);
    let random = &mut StdRng::seed_from_u64(seed);
    let sides = [
        Side::new("first", flags[0]).await?,
        Side::new("second", flags[1]).await?,
    ];
    let mut f = Fixture::bare(sides[0].database.admin_url.clone()).await?;
    let processes = &mut Processes {
        coordinator: f.coordinator.take(),
        proxies: [sides[0].proxy(&f).await?, sides[1].proxy(&f).await?],
    };
    let bank = Bank { f, sides };
    for &(side, exchange) in steps {
        let points = [Point::Registered, Point::Committed];
        let kills = points.map(|point| VICTIMS.map(|victim| (exchange, point, victim)));
        let is_chosen = |kill: &_| setting("ACCEDE_TEST_ALL_KILLS", 0) == 1 || usual.contains(kill);
        for kill @ (_, point, victim) in kills.into_iter().flatten().filter(is_chosen) {
            let (tripwire, arrives) = (&bank.sides[side].tripwire, random.random_bool(0.7));
            println!("seed {seed}, side {side}: {kill:?}; the paused bytes arrive: {arrives}");
            tripwire.arm(point, &[exchange]);
            let disturb = async |processes: &mut Processes| {
                tripwire.reached().await?;
                let release = if arrives {
                    Tripwire::resume
                } else {
                    Tripwire::cut
                };
                bank.kill(processes, victim, || release(tripwire)).await
            };
            bank.round(processes, random, disturb).await?;
            bank.recover(processes, random).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_during_a_commit_of_two_prepared_branches_loses_nothing() -> Result<()> {
    let steps = [(1, WRITE), (0, PREPARE), (1, COMMIT_PREPARED)];
    let usual = [
        (PREPARE, Point::Registered, Victim::Proxy(0)),
        (COMMIT_PREPARED, Point::Registered, Victim::Database(1)),
    ];
    survive([&[]; 2], &steps, &usual).await
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_during_a_commit_with_a_last_database_loses_nothing() -> Result<()> {
    let steps = [(1, PREPARE), (0, COMMIT_LAST), (1, COMMIT_PREPARED)];
    let usual = [(COMMIT_LAST, Point::Committed, Victim::Proxy(0))];
    survive([&["--commit-last"], &[]], &steps, &usual).await
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_during_a_commit_beside_an_at_branch_loses_nothing() -> Result<()> {
    let steps = [(0, PREPARE), (0, COMMIT_PREPARED)];
    let usual = [(PREPARE, Point::Committed, Victim::Coordinator)];
    survive([&[], &["--mode", "at"]], &steps, &usual).await
}
