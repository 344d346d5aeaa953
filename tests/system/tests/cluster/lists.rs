//! A workload with a checkable history: each transaction appends its XID to the same list in two
//! databases and records the list that it saw.

use std::{
    collections::HashSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_rm_agent::{RmAgent, schema, sqlite::AtPool};
use accede_tests::eventually;
use accede_tm_client::{CommitError, Options, TransactionClient};
use anyhow::{Result, ensure};
use tokio::task::JoinSet;

use crate::world::{SOON, World};

const DATABASES: [&str; 2] = ["left", "right"];
const CLIENTS: usize = 4;
/// The number of lists in use at a time: few enough that transactions wait for each other.
const LISTS: usize = 8;
/// After this many commits, the clients move on to new lists, so that no list grows without bound.
const COMMITS_PER_GROUP: usize = 400;

/// The outcomes that clients received. Transactions with an unknown outcome are in neither list.
#[derive(Default)]
struct Outcomes {
    /// For each commit, the list's number and its contents right after the append.
    committed: Vec<(i64, String)>,
    rolled_back: Vec<String>,
}

struct Shared {
    client: TransactionClient,
    pools: [AtPool; 2],
    outcomes: Mutex<Outcomes>,
    stops: AtomicBool,
}

pub(crate) struct Lists {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
    agent: RmAgent,
}

impl Lists {
    /// Starts the workload. The clients know only one member, and must discover the others.
    pub(crate) async fn start(world: &World, member: u8) -> Result<Self> {
        let (url, credentials) = (world.url(member), world.credentials("shop"));
        let mut agent = RmAgent::builder("lists")
            .coordinator(&url)
            .credentials(credentials.clone());
        for name in DATABASES {
            let url = format!("sqlite://{}?mode=rwc", world.path(name).display());
            schema::create(&url).await?;
            agent = agent.sqlite(name, &url);
        }
        let agent = agent.start().await?;
        let pools = DATABASES.map(|name| agent.sqlite_pool(name).unwrap());
        for pool in &pools {
            let create = "CREATE TABLE IF NOT EXISTS list (number INTEGER PRIMARY KEY, xids TEXT)";
            sqlx::raw_sql(create).execute(pool.plain()).await?;
        }
        let client = TransactionClient::builder(url)
            .credentials(credentials)
            .build()?;
        let shared = Arc::new(Shared {
            client,
            pools,
            outcomes: Mutex::default(),
            stops: AtomicBool::new(false),
        });
        let clients = (0..CLIENTS).map(|_| Arc::clone(&shared).work()).collect();
        let lists = Self {
            shared,
            clients,
            agent,
        };
        lists.until_progress().await?;
        Ok(lists)
    }

    /// Waits until transactions that began after this call have committed.
    pub(crate) async fn until_progress(&self) -> Result<()> {
        let enough = self.shared.commits() + 3 * CLIENTS;
        eventually("transactions commit", 2 * SOON, async || {
            (self.shared.commits() > enough).then_some(())
        })
        .await
    }

    /// Stops the load, waits until no transaction or row lock remains, and checks the history.
    pub(crate) async fn check(self, world: &World) -> Result<usize> {
        self.shared.stops.store(true, Relaxed);
        self.clients.join_all().await;
        let open = "tx list --status active,committing,rolling-back,stuck --json";
        world.until_says(open, r#""transactions":[]"#).await?;
        world
            .until_says("status --json", r#""row_locks":0"#)
            .await?;
        let mut contents: Vec<Vec<(i64, String)>> = Vec::new();
        for pool in &self.shared.pools {
            contents.push(
                sqlx::query_as("SELECT * FROM list ORDER BY number")
                    .fetch_all(pool.plain())
                    .await?,
            );
        }
        self.shared.client.shutdown().await;
        self.agent.shutdown().await;
        ensure!(
            contents[0] == contents[1],
            "the databases differ: {contents:?}"
        );
        let mut found = HashSet::new();
        for xid in contents[0]
            .iter()
            .flat_map(|(_, list)| list.split_whitespace())
        {
            ensure!(found.insert(xid), "{xid} is there twice");
        }
        let outcomes = self.shared.outcomes.lock().unwrap();
        for xid in &outcomes.rolled_back {
            ensure!(
                !found.contains(xid.as_str()),
                "{xid} was rolled back, and is there"
            );
        }
        for (number, seen) in &outcomes.committed {
            let is_kept = contents[0]
                .iter()
                .any(|(of, list)| of == number && list.starts_with(seen));
            ensure!(is_kept, "list {number} does not begin with {seen}");
        }
        Ok(outcomes.committed.len())
    }
}

impl Shared {
    fn commits(&self) -> usize {
        self.outcomes.lock().unwrap().committed.len()
    }

    async fn work(self: Arc<Self>) {
        let mut pace = tokio::time::interval(Duration::from_millis(60));
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !self.stops.load(Relaxed) {
            pace.tick().await;
            self.transact().await;
        }
    }

    async fn transact(&self) {
        let options = Options::new("append").timeout(Duration::from_secs(10));
        let Ok(transaction) = self.client.begin(options).await else {
            return;
        };
        let xid = transaction.xid().to_string();
        let number =
            (self.commits() / COMMITS_PER_GROUP * LISTS + rand::random_range(0..LISTS)) as i64;
        let seen = transaction.scope(self.append(number, &xid)).await;
        let Some(seen) = seen.ok().filter(|_| rand::random_ratio(4, 5)) else {
            // Even if the rollback request fails, the transaction is never committed.
            let _ = transaction.rollback("it is not wanted").await;
            return self.outcomes.lock().unwrap().rolled_back.push(xid);
        };
        match transaction.commit().await {
            Ok(_) => self.outcomes.lock().unwrap().committed.push((number, seen)),
            Err(CommitError::RolledBack { .. }) => {
                self.outcomes.lock().unwrap().rolled_back.push(xid)
            }
            Err(_) => {}
        }
    }

    async fn append(&self, number: i64, xid: &str) -> sqlx::Result<String> {
        let append = "INSERT INTO list VALUES ($1, $2) \
                      ON CONFLICT (number) DO UPDATE SET xids = xids || ' ' || $2 RETURNING xids";
        let append = || sqlx::query_scalar(append).bind(number).bind(xid);
        let seen = append().fetch_one(&self.pools[0]).await?;
        append().fetch_one(&self.pools[1]).await?;
        Ok(seen)
    }
}
