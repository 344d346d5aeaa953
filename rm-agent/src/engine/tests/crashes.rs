//! Tests many writers in agents that crash at arbitrary points.
//!
//! Each agent has its own runtime and pool. When it crashes, its tasks and connections disappear
//! and nothing more reaches the coordinator. The test acts as the coordinator: it finishes decided
//! transactions and rolls back the rest. In the end, each account must hold exactly what was
//! committed, with no leftovers. `ACCEDE_TEST_KILLS` sets the number of crashes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use sqlx::{Encode, Type};
use tokio::{
    runtime::Runtime,
    sync::{mpsc, oneshot},
};

use super::{
    Fixture, On,
    registrar::{Event, TestRegistrar},
    roll_back_as_agents_do,
    xa::{Server, at_level},
    xid,
};
use crate::{
    Error, Refused, Registered, Registrar, Registration, RowCheck,
    engine::{
        AtPool,
        phase_two::{
            finish::{BranchKey, PhaseTwoError},
            ledger,
        },
    },
    is_retryable,
};

const ACCOUNTS: i64 = 60;
const WRITERS: u64 = 4;

const SETUP: &str = "
CREATE TABLE accounts (id INT PRIMARY KEY, balance BIGINT NOT NULL, code INT NOT NULL UNIQUE,
  moves INT NOT NULL DEFAULT 0);
CREATE TABLE fees (id INT PRIMARY KEY, fee INT NOT NULL); INSERT INTO fees VALUES (1, 0);
CREATE TABLE notes (id SERIAL PRIMARY KEY, account BIGINT NOT NULL, amount BIGINT NOT NULL);";

/// Statements that add money to an account, with the amount and the account as parameters. The last
/// one inserts a note instead of changing the balance.
const fn moves(database: On) -> &'static [&'static str] {
    match database {
        On::Postgres => &[
            "UPDATE accounts SET balance = balance + $1, moves = moves + 1 WHERE id = $2",
            "INSERT INTO accounts AS a VALUES ($2, 0, $2) \
             ON CONFLICT (id) DO UPDATE SET balance = a.balance + $1, moves = a.moves + 1",
            "UPDATE accounts SET balance = balance + $1 + fees.fee FROM fees WHERE accounts.id = $2",
            "WITH gone AS (SELECT $1::bigint AS amount) \
             UPDATE accounts SET balance = balance + (SELECT amount FROM gone) WHERE id = $2",
            "INSERT INTO notes (amount, account) VALUES ($1, $2)",
        ],
        On::MariaDb | On::Sqlite => &[
            "UPDATE accounts SET balance = balance + ?, moves = moves + 1 WHERE id = ?",
            "INSERT INTO accounts (moves, id, balance, code) SELECT 0, u.a, u.b, u.a \
             FROM (SELECT ? AS b, ? AS a) u \
             ON DUPLICATE KEY UPDATE balance = accounts.balance + VALUES(balance)",
            "UPDATE accounts JOIN fees ON fees.id = 1 \
             SET accounts.balance = accounts.balance + ? + fees.fee WHERE accounts.id = ?",
            "UPDATE accounts SET balance = balance + ?, id = id, code = code + 0 WHERE code = ?",
            "INSERT INTO notes (amount, account) VALUES (?, ?)",
        ],
    }
}

/// A message from an agent's writer to the test coordinator.
enum Notification {
    Begun(Xid, u64),
    /// The amounts added to each account, or `None` for a rollback. The writer waits on the channel
    /// until phase two is done.
    Decided(Xid, Option<Vec<(i64, i64)>>, oneshot::Sender<()>),
    Died(u64),
}

/// A registrar that becomes unreachable when its agent crashes.
struct CrashableRegistrar {
    inner: Arc<TestRegistrar>,
    dead: Arc<AtomicBool>,
}

impl CrashableRegistrar {
    fn alive(&self) -> bool {
        !self.dead.load(Ordering::SeqCst)
    }
}

impl Registrar for CrashableRegistrar {
    fn register(&self, registration: Registration) -> BoxFuture<'_, Result<Registered, Refused>> {
        if self.alive() {
            self.inner.register(registration)
        } else {
            Box::pin(std::future::pending())
        }
    }

    fn check_locks(&self, check: RowCheck) -> BoxFuture<'_, Result<(), Refused>> {
        self.inner.check_locks(check)
    }

    fn done(&self, xid: Xid, branch: u32) {
        if self.alive() {
            self.inner.done(xid, branch);
        }
    }

    fn withdrawn(&self, xid: Xid, branch: u32) {
        if self.alive() {
            self.inner.withdrawn(xid, branch);
        }
    }

    fn blocked(&self, xid: Xid) {
        if self.alive() {
            self.inner.blocked(xid);
        }
    }

    fn doomed(&self, xid: Xid, branch: u32, detail: String) {
        if self.alive() {
            self.inner.doomed(xid, branch, detail);
        }
    }
}

static NEXT: AtomicU64 = AtomicU64::new(1);

async fn write<DB: Server>(
    pool: AtPool<DB>,
    agent: u64,
    seed: u64,
    sender: mpsc::UnboundedSender<Notification>,
) where
    i64: for<'q> Encode<'q, DB> + Type<DB>,
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    let moves = moves(DB::ON);
    let note = moves.len() - 1;
    let mut random = StdRng::seed_from_u64(seed);
    loop {
        let xid = xid(NEXT.fetch_add(1, Ordering::SeqCst));
        let _ = sender.send(Notification::Begun(xid, agent));
        let amount = random.random_range(1..50_i64);
        let from = random.random_range(1..=ACCOUNTS);
        let to = random.random_range(1..=ACCOUNTS);
        let kind = (random.random_range(0..8) == 0).then_some(note);
        let mut whole = true;
        for (account, amount) in [(from, -amount), (to, amount)] {
            // Either both halves of the transfer insert a row that notes the amount, or both change
            // a balance.
            let sql = moves[kind.unwrap_or_else(|| random.random_range(0..note))];
            match change(&pool, xid, sql, amount, account).await {
                Ok(()) => {}
                Err(error) => {
                    let expected = is_retryable(&error)
                        || Error::from_sqlx(&error).is_some()
                        || error.as_database_error().is_none();
                    assert!(expected, "{sql}: {error}");
                    whole = false;
                    break;
                }
            }
        }
        let commits = whole && random.random_range(0..3) > 0;
        let adds = commits.then(|| vec![(from, -amount), (to, amount)]);
        let (ended, end) = oneshot::channel();
        let _ = sender.send(Notification::Decided(xid, adds, ended));
        let _ = end.await;
    }
}

async fn change<DB: Server>(
    pool: &AtPool<DB>,
    xid: Xid,
    sql: &'static str,
    amount: i64,
    id: i64,
) -> Result<(), sqlx::Error>
where
    i64: for<'q> Encode<'q, DB> + Type<DB>,
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    let mut tx = pool.begin_in(xid).await?;
    sqlx::query(sql)
        .bind(amount)
        .bind(id as i32)
        .execute(&mut tx)
        .await?;
    tx.commit().await
}

/// Acts as the coordinator, and sums up the committed amounts.
struct Coordinator<DB: Server> {
    pool: AtPool<DB>,
    registrar: Arc<TestRegistrar>,
    open: BTreeMap<u64, BTreeSet<Xid>>,
    committed: BTreeMap<i64, i64>,
    counts: [u64; 3],
}

impl<DB: Server> Coordinator<DB> {
    async fn handle(&mut self, notification: Notification) {
        match notification {
            Notification::Begun(xid, agent) => {
                self.open.entry(agent).or_default().insert(xid);
            }
            Notification::Decided(xid, adds, ended) => {
                // Ignore a late decision from a crashed agent, whose transaction is already rolled
                // back.
                if !self.open.values_mut().any(|open| open.remove(&xid)) {
                    return;
                }
                let commit = adds.is_some();
                for (account, amount) in adds.into_iter().flatten() {
                    *self.committed.entry(account).or_default() += amount;
                }
                self.counts[usize::from(commit)] += 1;
                self.finish(xid, commit).await;
                let _ = ended.send(());
            }
            Notification::Died(agent) => {
                for xid in self.open.remove(&agent).unwrap_or_default() {
                    self.counts[2] += 1;
                    self.finish(xid, false).await;
                }
            }
        }
    }

    async fn finish(&self, xid: Xid, commit: bool) {
        self.registrar.decide(xid);
        let done = self.registrar.done_branches(xid);
        let mut branches: Vec<u32> = self
            .registrar
            .events()
            .iter()
            .filter_map(|event| match event {
                Event::Registered(of, branch, _) if *of == xid => Some(*branch),
                _ => None,
            })
            .collect();
        branches.sort_unstable_by(|a, b| b.cmp(a));
        let withdrawn = |branch: u32| {
            let events = self.registrar.events();
            events.contains(&Event::Withdrawn(xid, branch))
        };
        branches.retain(|&branch| !withdrawn(branch));
        let keys: Vec<BranchKey> = branches
            .iter()
            .map(|&branch| BranchKey { xid, branch })
            .collect();
        if commit {
            ledger::delete_undo(&self.pool, &keys, None)
                .await
                .expect("deleted");
        } else {
            for key in keys {
                let was_done = done.contains(&key.branch);
                loop {
                    match roll_back_as_agents_do(&self.pool, key, was_done).await {
                        Ok(()) => break,
                        // A connection of a crashed agent still holds local locks.
                        Err(PhaseTwoError::Failed { .. } | PhaseTwoError::Unavailable { .. }) => {}
                        Err(error) => panic!("{key:?}: {error:?}"),
                    }
                }
            }
        }
        self.registrar.end(xid);
    }
}

fn start_agent<DB: Server>(
    f: &Fixture<DB>,
    level: &'static str,
    number: u64,
    sender: &mpsc::UnboundedSender<Notification>,
) -> (Runtime, Arc<AtomicBool>)
where
    i64: for<'q> Encode<'q, DB> + Type<DB>,
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let dead = Arc::new(AtomicBool::new(false));
    let registrar = Arc::new(CrashableRegistrar {
        inner: f.registrar.clone(),
        dead: dead.clone(),
    });
    let (url, sender) = (f.url.clone(), sender.clone());
    runtime.spawn(async move {
        let pool = AtPool::<DB>::builder(&url)
            .resource("test-db")
            .pool_options(at_level(level).max_connections(WRITERS as u32))
            .lock_wait(Duration::from_millis(1500))
            .build(registrar)
            .expect("a pool");
        for writer in 0..WRITERS {
            let seed = number * 100 + writer;
            tokio::spawn(write(pool.clone(), number, seed, sender.clone()));
        }
    });
    (runtime, dead)
}

async fn agents_die_at<DB: Server>(level: &'static str)
where
    i64: for<'q> Encode<'q, DB> + Type<DB>,
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    // The crashes are divided among the three isolation levels.
    let deaths: u64 = std::env::var("ACCEDE_TEST_KILLS")
        .map_or(6, |text| text.parse::<u64>().expect("a number").div_ceil(3));
    let f = Fixture::<DB>::new(SETUP).await;
    for id in 1..=ACCOUNTS {
        f.execute(&format!(
            "INSERT INTO accounts VALUES ({id}, 1000, {id}, 0)"
        ))
        .await;
    }
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut coordinator = Coordinator {
        pool: f.pool.clone(),
        registrar: f.registrar.clone(),
        open: BTreeMap::new(),
        committed: BTreeMap::new(),
        counts: [0; 3],
    };
    let mut random = StdRng::seed_from_u64(7);
    let mut agents: Vec<_> = (0..2)
        .map(|number| (number, start_agent(&f, level, number, &sender)))
        .collect();
    for number in 2..deaths + 2 {
        // Let the agents run for a random number of notifications before the next crash.
        for _ in 0..random.random_range(50..200) {
            let notification = receiver.recv().await.expect("an agent is running");
            coordinator.handle(notification).await;
        }
        let (victim, (runtime, dead)) = agents.remove(0);
        dead.store(true, Ordering::SeqCst);
        runtime.shutdown_background();
        let _ = sender.send(Notification::Died(victim));
        if number < deaths {
            agents.push((number, start_agent(&f, level, number, &sender)));
        } else if agents.is_empty() {
            break;
        }
    }
    for (number, (runtime, dead)) in agents {
        dead.store(true, Ordering::SeqCst);
        runtime.shutdown_background();
        let _ = sender.send(Notification::Died(number));
    }
    drop(sender);
    while let Some(notification) = receiver.recv().await {
        coordinator.handle(notification).await;
    }
    // Roll back the transactions that writers began just as their agent crashed.
    let agents: Vec<u64> = coordinator.open.keys().copied().collect();
    for agent in agents {
        coordinator.handle(Notification::Died(agent)).await;
    }
    let [rolled_back, committed, cut_off] = coordinator.counts;
    println!(
        "{level}: {committed} committed, {rolled_back} rolled back, {cut_off} cut off by {deaths} deaths"
    );
    assert!(committed > 20 && rolled_back > 5 && cut_off > 0);
    // Sum up each account's balance and the amounts that were noted for it in separate rows.
    let mut found: BTreeMap<i64, i64> = BTreeMap::new();
    for row in f
        .rows("SELECT id, balance FROM accounts UNION ALL SELECT account, amount FROM notes")
        .await
    {
        let (id, amount) = row.split_once(',').expect("two numbers");
        *found.entry(id.parse().expect("a number")).or_default() +=
            amount.parse::<i64>().expect("a number");
    }
    assert_eq!(found.len() as i64, ACCOUNTS);
    for (id, balance) in found {
        let expected = 1000 + coordinator.committed.get(&id).copied().unwrap_or_default();
        assert_eq!(balance, expected, "{level}: account {id}");
    }
    assert_eq!(f.registrar.held_locks(), 0);
    let left = "SELECT COUNT(*) FROM undo_log WHERE log_status = 0";
    assert_eq!(f.number(left).await, 0);
}

pub(super) async fn balances_survive_agent_crashes_at_read_committed<DB: Server>()
where
    i64: for<'q> Encode<'q, DB> + Type<DB>,
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    agents_die_at::<DB>("READ COMMITTED").await;
}

pub(super) async fn balances_survive_agent_crashes_at_repeatable_read<DB: Server>()
where
    i64: for<'q> Encode<'q, DB> + Type<DB>,
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    agents_die_at::<DB>("REPEATABLE READ").await;
}

pub(super) async fn balances_survive_agent_crashes_at_serializable<DB: Server>()
where
    i64: for<'q> Encode<'q, DB> + Type<DB>,
    i32: for<'q> Encode<'q, DB> + Type<DB>,
{
    agents_die_at::<DB>("SERIALIZABLE").await;
}
