//! Runs the randomized test with a second session through `accede proxy`.

use accede_proto::{Xid, v1::Status};
use accede_test_servers::skip;
use sqlx::{Connection as _, MySql, MySqlConnection};

use super::{
    super::Fixture,
    processes::{self, Processes},
};
use crate::engine::tests::interleaved::{Subject, compare, execute};

/// A client that works under an XID, or else under `local`.
struct Client<const HAS_XID: bool> {
    processes: Processes,
    connection: MySqlConnection,
    xid: Option<Xid>,
}

impl<const HAS_XID: bool> Subject<MySql> for Client<HAS_XID> {
    const IS_UNDONE: bool = HAS_XID;

    async fn new(live: &Fixture) -> Self {
        let processes = Processes::start(&live.url).await;
        let url = format!(
            "mysql://root@{}/{}",
            processes.address,
            live.pool.database()
        );
        let connection = MySqlConnection::connect(&url).await.expect("connects");
        Self {
            processes,
            connection,
            xid: None,
        }
    }

    async fn configure(&mut self, sql: &str) {
        for sql in ["SET accede.xid = ''", sql] {
            self.run(sql, false).await.expect(sql);
        }
    }

    async fn begin(&mut self) {
        let xid = *self.xid.insert(self.processes.begin().await);
        self.configure(&format!("SET accede.xid = '{xid}'")).await;
        if !HAS_XID {
            // After a branch, the proxy locks the rows of ordinary writes in advance. A trigger may
            // get this one refused.
            let _ = self
                .run("UPDATE orders SET total = 0 WHERE id = 0", false)
                .await;
            self.configure("SET accede.xid = 'local'").await;
        }
        self.run("BEGIN", false).await.expect("begins");
    }

    async fn run(&mut self, sql: &str, is_prepared: bool) -> Result<u64, sqlx::Error> {
        execute(&mut self.connection, sql, is_prepared).await
    }

    async fn end(&mut self, commits: bool) -> Result<(), sqlx::Error> {
        let sql = if commits { "COMMIT" } else { "ROLLBACK" };
        self.run(sql, false).await.map(drop)
    }

    async fn decide(&mut self, _: &Fixture, commits: bool) {
        let xid = self.xid.take().expect("it has begun");
        assert_ne!(self.processes.decide(xid, commits).await, Status::Stuck);
    }
}

async fn compare_through_proxy<const HAS_XID: bool>() {
    if !processes::binary().exists() {
        return skip("the accede binary is not built; set ACCEDE_TEST_DAEMON");
    }
    compare::<MySql, Client<HAS_XID>>().await;
}

#[tokio::test]
async fn random_branches_beside_a_second_session_match_a_direct_connection() {
    compare_through_proxy::<true>().await;
}

#[tokio::test]
async fn random_ordinary_writes_beside_a_second_session_match_a_direct_connection() {
    compare_through_proxy::<false>().await;
}
