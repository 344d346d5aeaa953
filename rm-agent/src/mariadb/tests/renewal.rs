//! Tests what a renewal of the cached metadata costs, and which changes it notices.

use std::sync::Arc;

use sqlx::{
    Connection as _, MySqlConnection, MySqlPool, Row as _, mysql::MySqlPoolOptions, raw_sql,
};

use super::{Fixture, server};
use crate::{
    at::statement::TableName,
    engine::planning::{allowed::Allowed, renewal::RenewsMetadata as _},
    mariadb::{catalog::TableInfo, plan::Planner},
};

/// A planner whose renewals run on one connection.
struct Renewing {
    planner: Arc<Planner>,
    background: MySqlPool,
    foreground: MySqlConnection,
}

impl Renewing {
    async fn connect(url: &str) -> Self {
        let background = MySqlPoolOptions::new().max_connections(1).connect(url);
        let background = background.await.expect("connects");
        Self {
            planner: Planner::new(Allowed::default(), Some(background.clone())),
            background,
            foreground: MySqlConnection::connect(url).await.expect("connects"),
        }
    }

    async fn table(&mut self, schema: Option<&str>, name: &str) -> Arc<TableInfo> {
        let name = TableName {
            schema: schema.map(str::to_owned),
            name: name.to_owned(),
        };
        let info = self.planner.cached_table(&name, &mut self.foreground);
        info.await.expect("the table exists")
    }

    /// Renews the metadata, and returns how many statements that took.
    async fn renew(&self) -> u64 {
        let count = async || {
            let status = raw_sql("SHOW SESSION STATUS LIKE 'Questions'");
            let row = status.fetch_one(&self.background).await.expect("counted");
            row.get::<&str, _>(1).parse::<u64>().expect("a number")
        };
        let before = count().await;
        assert!(self.planner.renew().await);
        count().await - before - 1
    }
}

/// Starts a server for one test. On the shared one, a scan of the foreign keys can outlast the cache.
async fn on_own_server(tables: &str) -> (impl Sized + use<>, Fixture) {
    let own = server::start();
    let url = server::database_on(&own.base_url).await;
    (own, Fixture::at(url, tables, |builder| builder).await)
}

/// A renewal runs every three seconds.
#[tokio::test]
async fn renewal_takes_two_statements_for_each_table_and_four_for_all_foreign_keys() {
    const TABLES: u64 = 30;
    let create = |n| {
        format!(
            "CREATE TABLE t{n} (id INT PRIMARY KEY AUTO_INCREMENT, p INT, name VARCHAR(9) UNIQUE,
               FOREIGN KEY (p) REFERENCES t0 (id));"
        )
    };
    let (_server, f) = on_own_server(&(0..TABLES).map(create).collect::<String>()).await;
    let mut renewing = Renewing::connect(&f.url).await;
    // The first renewal reads everything. The planner's own task can add to any count.
    let mut counts = Vec::new();
    while counts.last() != Some(&(2 * TABLES + 4)) {
        assert!(counts.len() < 10, "{counts:?}");
        for n in 0..TABLES {
            let insert = format!("INSERT INTO t{n} (name) VALUES (NULL)");
            for sql in [&insert, &format!("SELECT * FROM t{n}")] {
                let plan = renewing.planner.plan_once(sql, &mut renewing.foreground);
                plan.await.expect(sql);
            }
            renewing
                .table(Some(f.pool.database()), &format!("t{n}"))
                .await;
            f.execute(&insert).await;
        }
        counts.push(renewing.renew().await);
    }
}

/// Runs each change, and checks that the next renewal notices it in the table `t`.
async fn assert_noticed(f: &Fixture, url: &str, changes: &[&str]) {
    let mut renewing = Renewing::connect(url).await;
    for change in changes {
        let before = renewing.table(None, "t").await;
        renewing.renew().await;
        f.execute(change).await;
        renewing.renew().await;
        let renewed = renewing.table(None, "t").await;
        let current = Renewing::connect(url).await.table(None, "t").await;
        assert_ne!(current, before, "{change}");
        assert_eq!(renewed, current, "{change}");
    }
}

#[tokio::test]
async fn renewal_notices_each_kind_of_change() {
    let (_server, f) = on_own_server(
        "SET foreign_key_checks = 0;
         CREATE TABLE t (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES parent (code));
         SET foreign_key_checks = 1",
    )
    .await;
    let changes = [
        // Row locks use the parent's spelling, which is not part of the child's definition.
        "CREATE TABLE parent (CODE INT PRIMARY KEY)",
        "ALTER TABLE t ADD name VARCHAR(9), ADD seen TIMESTAMP NULL",
        "ALTER TABLE t MODIFY name VARCHAR(9) COLLATE utf8mb4_bin",
        "ALTER TABLE t ALTER name SET DEFAULT 'a'",
        "ALTER TABLE t ADD UNIQUE (name)",
        "ALTER TABLE t ADD CHECK (HOUR(seen) > 1)",
        "CREATE TRIGGER named BEFORE INSERT ON t FOR EACH ROW SET NEW.name = 'b'",
        "DROP TRIGGER named",
        "CREATE TABLE child (p INT, FOREIGN KEY (p) REFERENCES t (id))",
        "DROP TABLE child;
         CREATE TABLE child (p INT, FOREIGN KEY (p) REFERENCES t (id) ON DELETE CASCADE)",
        "DROP TABLE child",
        "RENAME TABLE parent TO ancestor",
        "DROP TABLE t; CREATE TABLE t (id INT PRIMARY KEY)",
        "ALTER TABLE t ENGINE = MyISAM",
        "DROP TABLE t; CREATE VIEW t AS SELECT 1 AS id",
        "DROP VIEW t; CREATE TABLE t (id INT PRIMARY KEY)",
    ];
    assert_noticed(&f, &f.url, &changes).await;
}

#[tokio::test]
async fn renewal_notices_columns_that_the_user_may_now_see() {
    let (_server, f) = on_own_server(
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, b INT, c INT);
         CREATE USER narrow@'127.0.0.1'; GRANT SELECT (id) ON t TO narrow@'127.0.0.1'",
    )
    .await;
    let changes = [
        // Without a privilege on the whole table, the user cannot read its fingerprint.
        "GRANT SELECT (a) ON t TO narrow@'127.0.0.1'",
        "GRANT DELETE, SELECT (b) ON t TO narrow@'127.0.0.1'",
        "GRANT SELECT (c) ON t TO narrow@'127.0.0.1'",
    ];
    assert_noticed(&f, &f.url.replace("root@", "narrow@"), &changes).await;
}
