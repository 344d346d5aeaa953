//! Tests a two-node Galera cluster, where one node applies the other's commits with a delay.

use std::{
    path::Path,
    process::Child,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use sqlx::{Connection as _, Executor as _, MySqlConnection};
use tokio::{
    sync::{Mutex, MutexGuard},
    task::JoinHandle,
};

use super::{
    AtPool, BranchKey, Fixture, PhaseTwoError, UndoPolicy, dump, inside, phase_two,
    registrar::Event, server, xid,
};
use crate::engine::phase_two::ledger;
use crate::mariadb::session;

const LIBRARY: &str = "/usr/lib/galera/libgalera_smm.so";

// Starts two nodes with identical data and state files, so that the second needs no state transfer.
// The second must not join before the first has bootstrapped the cluster, which the first line on
// stdin signals. The nodes are killed, because a disconnected node may never shut down.
const SCRIPT: &str = r#"
dir=$PWD first= second=
trap 'kill -KILL $first $second; rm -rf "$dir"' EXIT
trap 'exit 1' HUP INT TERM
cluster=11111111-1111-11f1-8111-111111111111
cp -r data data2
state() {
  printf 'version: 2.1\nuuid: %s\nseqno: %s\nsafe_to_bootstrap: %s\n' "$cluster" "$2" "$3" \
    > "$1/grastate.dat"
}
state data 0 1
state data2 1 0
mkdir tmp1 tmp2
node() {
  mariadbd --no-defaults --datadir="$dir/$1" --tmpdir="$dir/$2" --socket="$dir/$2/socket" \
    --pid-file="$dir/$2/pid" --port="$3" --bind-address=127.0.0.1 --innodb-buffer-pool-size=64M \
    --binlog-format=ROW --innodb-autoinc-lock-mode=2 --wsrep-on=ON --wsrep-sst-method=skip \
    --wsrep-provider=/usr/lib/galera/libgalera_smm.so --wsrep-node-address=127.0.0.1 \
    --wsrep-provider-options="base_host=127.0.0.1;base_port=$4;gmcast.listen_addr=tcp://127.0.0.1:$4;ist.recv_addr=127.0.0.1:$5;gcache.size=32M" \
    --wsrep-start-position="$cluster:$6" --wsrep-cluster-address="gcomm://$7" $8 </dev/null &
}
node data tmp1 "$1" "$3" "$5" 0 "" --wsrep-new-cluster
first=$!
read -r _
node data2 tmp2 "$2" "$4" "$6" 1 "127.0.0.1:$3" ""
second=$!
read -r _ || true
"#;

struct Cluster {
    base_urls: [String; 2],
    /// Keeps the script's stdin open. The script stops the nodes when it closes.
    _script: Child,
}

/// One cluster for all tests. They run one at a time, because they pause its nodes.
static CLUSTER: Mutex<Option<Cluster>> = Mutex::const_new(None);

async fn ready(base_url: &str) -> MySqlConnection {
    let poll = async {
        loop {
            if let Ok(mut connection) = MySqlConnection::connect(&format!("{base_url}/mysql")).await
            {
                let ready = sqlx::query_as("SHOW STATUS LIKE 'wsrep_ready'");
                let ready = ready.fetch_one(&mut connection).await;
                if ready.is_ok_and(|(_, ready): (String, String)| ready == "ON") {
                    return connection;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), poll)
        .await
        .expect("the node is ready within a minute")
}

/// A database on both nodes: a fixture on the first, and a pool on the second.
struct TwoNodes {
    first: Fixture,
    second: AtPool,
    base_urls: [String; 2],
    _guard: MutexGuard<'static, Option<Cluster>>,
}

impl TwoNodes {
    /// Creates the database on both nodes; `None` if Galera is not installed.
    async fn new() -> Option<Self> {
        if !Path::new(LIBRARY).exists() {
            accede_test_servers::skip(&format!("{LIBRARY} is missing (Debian's package galera-4)"));
            return None;
        }
        let mut guard = CLUSTER.lock().await;
        if guard.is_none() {
            let ports: Vec<u16> = (0..6).map(|_| accede_test_servers::free_port()).collect();
            let script = server::run(SCRIPT, &ports);
            let base_urls =
                [ports[0], ports[1]].map(|port| format!("mysql://root@127.0.0.1:{port}"));
            ready(&base_urls[0]).await;
            let mut input = script.stdin.as_ref().expect("it is piped");
            std::io::Write::write_all(&mut input, b"\n").expect("the script reads");
            ready(&base_urls[1]).await;
            *guard = Some(Cluster {
                base_urls,
                _script: script,
            });
        }
        let base_urls = guard.as_ref().expect("just started").base_urls.clone();
        let url = server::database_on(&base_urls[0]).await;
        let (_, name) = url.rsplit_once('/').expect("a database");
        let second = format!("{}/{name}", base_urls[1]);
        let setup = "CREATE TABLE stock (product INT PRIMARY KEY, count INT NOT NULL);
                     INSERT INTO stock VALUES (1, 100), (2, 100);
                     CREATE TABLE job (id INT AUTO_INCREMENT PRIMARY KEY);";
        let first = Fixture::at(url, setup, |builder| builder).await;
        let builder = AtPool::builder(&second).resource("test-db");
        let second = builder.connect(first.registrar.clone()).await;
        Some(Self {
            first,
            second: second.expect("the tables are on both nodes"),
            base_urls,
            _guard: guard,
        })
    }

    /// Keeps a node from applying the other node's commits, as a long batch job ahead of them
    /// would.
    async fn pause_node(&self, node: usize) -> PausedNode {
        let pools = [self.first.pool.plain(), self.second.plain()];
        // First wait until the node has applied all earlier commits.
        let mut connection = pools[node]
            .acquire()
            .await
            .expect("a connection is free")
            .detach();
        for sql in [
            "SET SESSION wsrep_sync_wait = 1",
            "SELECT COUNT(*) FROM job",
            "FLUSH TABLES job WITH READ LOCK",
        ] {
            connection.execute(sql).await.expect(sql);
        }
        let job = pools[1 - node].execute("INSERT INTO job VALUES ()").await;
        job.expect("the other node writes");
        let watching = format!("{}/mysql", self.base_urls[node]);
        PausedNode {
            connection,
            watching: MySqlConnection::connect(&watching).await.expect("connects"),
        }
    }

    fn roll_back_on_second(&self, key: BranchKey) -> JoinHandle<Result<(), PhaseTwoError>> {
        let pool = self.second.clone();
        tokio::spawn(async move { phase_two::roll_back(&pool, key, true, UndoPolicy::Check).await })
    }
}

struct PausedNode {
    connection: MySqlConnection,
    watching: MySqlConnection,
}

impl PausedNode {
    /// Resumes the paused node once `task` has finished, or is waiting on that node in a statement
    /// that starts with `statement`.
    async fn resume_when_waiting<T>(mut self, task: &JoinHandle<T>, statement: &str) {
        let poll = format!(
            "SELECT COUNT(*) FROM information_schema.PROCESSLIST
             WHERE COMMAND <> 'Sleep' AND INFO LIKE '{statement}%' AND TIME_MS > 50"
        );
        while !task.is_finished() {
            let waits: i64 = sqlx::query_scalar(sqlx::AssertSqlSafe(poll.clone()))
                .fetch_one(&mut self.watching)
                .await
                .expect("readable");
            if waits > 0 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        self.connection
            .execute("UNLOCK TABLES")
            .await
            .expect("unlocked");
    }
}

#[tokio::test]
async fn rollback_waits_for_undo_record_to_replicate() {
    let Some(nodes) = TwoNodes::new().await else {
        return;
    };
    let before = nodes.first.dump("stock").await;
    let paused = nodes.pause_node(1).await;
    let take = ["UPDATE stock SET count = count - 1"];
    nodes.first.branch(xid(1), &take).await.expect("commits");
    let key = BranchKey {
        xid: xid(1),
        branch: 1,
    };
    let undone = nodes.roll_back_on_second(key);
    paused
        .resume_when_waiting(&undone, "START TRANSACTION")
        .await;
    undone
        .await
        .expect("ran")
        .expect("the undo record is found");
    assert_eq!(dump(nodes.second.plain(), "stock").await, before);
}

#[tokio::test]
async fn rollbacks_on_lagging_node_do_not_get_stuck() {
    let Some(nodes) = TwoNodes::new().await else {
        return;
    };
    let before = nodes.first.dump("stock").await;
    let job = "CREATE TABLE big (id INT PRIMARY KEY, v INT);
               INSERT INTO big SELECT seq, 0 FROM seq_1_to_50000; UPDATE big SET v = 1";
    nodes.first.execute(job).await;
    let mut undone = Vec::new();
    for number in 1..=20 {
        let add = format!("INSERT INTO stock VALUES ({number} + 10, 1)");
        let added = nodes.first.branch(xid(number), &[&add]).await;
        added.expect("commits");
        undone.push(nodes.roll_back_on_second(BranchKey {
            xid: xid(number),
            branch: 1,
        }));
    }
    for undone in undone {
        undone.await.expect("ran").expect("not stuck");
    }
    assert_eq!(dump(nodes.second.plain(), "stock").await, before);
}

#[tokio::test]
async fn a_commit_order_leaves_no_undo_record_behind() {
    let Some(nodes) = TwoNodes::new().await else {
        return;
    };
    let paused = nodes.pause_node(1).await;
    let take = ["UPDATE stock SET count = count - 1"];
    nodes.first.branch(xid(1), &take).await.expect("commits");
    let pool = nodes.second.clone();
    let deleted = tokio::spawn(async move {
        let key = BranchKey {
            xid: xid(1),
            branch: 1,
        };
        ledger::delete_undo(&pool, &[key], None).await
    });
    paused.resume_when_waiting(&deleted, "SELECT xid").await;
    assert_eq!(deleted.await.expect("ran"), Ok(Vec::new()));
    // Check on a phase-two connection, which also waits for replication.
    let left: i64 = sqlx::query_scalar("SELECT COUNT(*) FROM undo_log")
        .fetch_one(nodes.second.phase_two())
        .await
        .expect("readable");
    assert_eq!(left, 0);
}

/// A Galera node detects a write conflict only at commit. When another statement was sent together
/// with the commit and after it, the node wrongly reported success one time in four.
#[tokio::test]
async fn a_conflict_at_the_commit_runs_the_branch_again() {
    let Some(nodes) = TwoNodes::new().await else {
        return;
    };
    for number in 1..=8 {
        let paused = nodes.pause_node(0).await;
        let other = sqlx::query("UPDATE stock SET count = ? WHERE product = 1").bind(number * 10);
        other
            .execute(nodes.second.plain())
            .await
            .expect("commits first");
        let pool = nodes.first.pool.clone();
        let attempts = Arc::new(AtomicU32::new(0));
        let counted = attempts.clone();
        let xid = xid(number);
        let taken = tokio::spawn(inside(xid, async move {
            pool.run(|tx| {
                counted.fetch_add(1, Relaxed);
                Box::pin(async move {
                    sqlx::query("UPDATE stock SET count = count - 1 WHERE product = 1")
                        .execute(tx)
                        .await
                        .map(drop)
                })
            })
            .await
        }));
        paused.resume_when_waiting(&taken, session::COMMIT).await;
        taken.await.expect("ran").expect("the retry succeeds");
        let count: i64 = sqlx::query_scalar("SELECT count FROM stock WHERE product = 1")
            .fetch_one(nodes.first.pool.plain())
            .await
            .expect("readable");
        let expected = (2, i64::try_from(number).expect("small") * 10 - 1);
        assert_eq!((attempts.load(Relaxed), count), expected);
        assert_eq!(
            nodes.first.registrar.take_events(),
            [
                Event::Registered(xid, 1, 1),
                Event::Withdrawn(xid, 1),
                Event::Registered(xid, 2, 1),
                Event::Done(xid, 2),
            ]
        );
        nodes.first.registrar.release();
    }
}

#[tokio::test]
async fn galera_node_that_is_not_ready_counts_as_an_unavailable_database() {
    let Some(nodes) = TwoNodes::new().await else {
        return;
    };
    let take = ["UPDATE stock SET count = count - 1"];
    nodes.first.branch(xid(1), &take).await.expect("commits");
    let key = BranchKey {
        xid: xid(1),
        branch: 1,
    };
    let mut admin = ready(&nodes.base_urls[1]).await;
    let mut reject = async |whom: &str| {
        let set = format!("SET GLOBAL wsrep_reject_queries = {whom}");
        let set = sqlx::raw_sql(sqlx::AssertSqlSafe(set));
        admin.execute(set).await.expect("settable");
    };
    reject("ALL").await;
    let undone = nodes.roll_back_on_second(key).await.expect("ran");
    reject("NONE").await;
    assert!(
        matches!(undone, Err(PhaseTwoError::Unavailable { .. })),
        "{undone:?}"
    );
    let undone = nodes.roll_back_on_second(key).await.expect("ran");
    undone.expect("undone");
}
