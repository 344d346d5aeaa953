//! Gives the demo direct access to the three databases.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use shop_api::{database::DatabaseKind, mode::ShopMode};
use sqlx::Row as _;

use crate::{
    args::DatabaseUrls,
    books::{Books, Ordered, PRODUCTS, Product, users},
    pool::Pool,
    shop::Part,
};

/// The tables that the demo owns, in an order in which they can be dropped.
const TABLES: [&str; 18] = [
    "order_items",
    "orders",
    "stock",
    "parcels",
    "accounts",
    "undo_log",
    "accede_fence",
    "accede_meta",
    "accede_outbox",
    "accede_relay",
    "accede_inbox",
    "accede_unsettled",
    "accede_reader",
    "accede_parked",
    "accede_dropped",
    "accede_answer",
    "accede_lease",
    "accede_sequence",
];

/// Rows that exist only while work is in progress, each as a table, a SQL condition and a
/// description. The conditions exclude the rows that finished work leaves behind.
const LEFT_OVER: [(&str, &str, &str); 6] = [
    ("accede_outbox", "TRUE", "unsent messages"),
    ("accede_parked", "TRUE", "parked messages"),
    ("undo_log", "log_status = 0", "undo records"),
    // Status 0 is a TCC try or a 3PC vote, and 4 is pre-committed.
    (
        "accede_fence",
        "status IN (0, 4)",
        "unfinished TCC or 3PC branches",
    ),
    ("stock", "frozen <> 0", "products with reserved stock"),
    ("accounts", "frozen <> 0", "accounts with reserved money"),
];

/// An order's reference, user and price, joined with one item's product and quantity.
type OrderRow = (String, i64, i64, Option<i64>, Option<i64>);

/// The demo's direct connections to the three databases.
pub(crate) struct Databases {
    order: Pool,
    stock: Pool,
    account: Pool,
    /// Whether orders have parcels, as in mixed mode.
    packs: bool,
}

impl Databases {
    pub(crate) async fn connect(urls: &DatabaseUrls, mode: ShopMode) -> Result<Self> {
        let connect = async |name: &str, url: &str| {
            Pool::connect(url)
                .await
                .with_context(|| format!("cannot connect to the {name} database"))
        };
        Ok(Self {
            order: connect("order", &urls.order).await?,
            stock: connect("stock", &urls.stock).await?,
            account: connect("account", &urls.account).await?,
            packs: mode == ShopMode::Mixed,
        })
    }

    fn each(&self) -> [(&'static str, &Pool); 3] {
        [
            ("order", &self.order),
            ("stock", &self.stock),
            ("account", &self.account),
        ]
    }

    /// The database of this service.
    pub(crate) fn of(&self, service: Part) -> &Pool {
        match service {
            Part::Stock => &self.stock,
            Part::Account => &self.account,
            _ => &self.order,
        }
    }

    /// Fails when one of the databases holds one of the demo's tables.
    pub(crate) async fn refuse_used(&self) -> Result<()> {
        for (name, pool) in self.each() {
            let mut found = pool.tables().await?;
            found.retain(|table| TABLES.contains(&table.as_str()));
            if !found.is_empty() {
                bail!(
                    "the {name} database already contains {}; use an empty database, or drop \
                     these tables with --reset",
                    found.join(", ")
                );
            }
        }
        Ok(())
    }

    pub(crate) async fn drop_tables(&self) -> Result<()> {
        for (_, pool) in self.each() {
            for table in TABLES {
                let sql = format!("DROP TABLE IF EXISTS {table}");
                pool.execute(sql).await?;
            }
        }
        Ok(())
    }

    /// Creates the shop's tables and the `added` ones, for services that do not create their own.
    pub(crate) async fn create_tables(&self, kind: DatabaseKind, added: [&str; 3]) -> Result<()> {
        let scripts = migrations(kind).into_iter().zip(added);
        for ((_, pool), (own, added)) in self.each().into_iter().zip(scripts) {
            pool.execute(format!("{own}{added}")).await?;
        }
        Ok(())
    }

    /// Inserts the initial stock and account balances.
    pub(crate) async fn fill(&self) -> Result<()> {
        let goods: Vec<String> = PRODUCTS
            .iter()
            .map(|one| {
                let Product {
                    number,
                    name,
                    unit_price,
                    count,
                    promised,
                } = one;
                format!("({number}, '{name}', {unit_price}, {count}, {promised})")
            })
            .collect();
        let sql = "INSERT INTO stock (product, name, unit_price, count, promised) VALUES";
        self.stock
            .execute(format!("{sql} {}", goods.join(", ")))
            .await?;
        let money: Vec<String> = users()
            .map(|(user, balance)| format!("({user}, {balance})"))
            .collect();
        let sql = "INSERT INTO accounts (user_id, balance) VALUES";
        self.account
            .execute(format!("{sql} {}", money.join(", ")))
            .await
    }

    pub(crate) async fn read(&self) -> Result<Books> {
        let stock = self.stock.rows("SELECT product, count FROM stock").await?;
        let balances = self
            .account
            .rows("SELECT user_id, balance FROM accounts")
            .await?;
        // Use one statement, so that no order is seen without its items.
        let rows: Vec<OrderRow> = self
            .order
            .rows(
                "SELECT o.reference, o.user_id, o.paid, i.product, i.count \
                 FROM orders o LEFT JOIN order_items i ON i.order_id = o.id \
                 ORDER BY o.id, i.position",
            )
            .await?;
        let mut orders: BTreeMap<String, Ordered> = BTreeMap::new();
        for (reference, user, paid, product, count) in rows {
            let order = orders.entry(reference).or_insert_with(|| Ordered {
                user,
                paid,
                items: Vec::new(),
            });
            order.items.extend(product.zip(count));
        }
        let parcels = if self.packs {
            let sql = "SELECT reference, pieces FROM parcels";
            let rows: Vec<(String, i64)> = self.order.rows(sql).await?;
            Some(rows.into_iter().collect())
        } else {
            None
        };
        Ok(Books {
            stock: stock.into_iter().collect(),
            balances: balances.into_iter().collect(),
            orders,
            parcels,
        })
    }

    /// How many messages are unsent or parked.
    pub(crate) async fn messages(&self) -> Result<usize> {
        let mut all = 0;
        for (_, pool) in self.each() {
            let sql = "SELECT id FROM accede_outbox UNION ALL SELECT id FROM accede_parked";
            all += pool.rows::<(i64,)>(sql).await?.len();
        }
        Ok(all)
    }

    /// Whether the stock database has a prepared XA transaction.
    pub(crate) async fn stock_is_prepared(&self) -> Result<bool> {
        Ok(prepared(&self.stock).await? > 0)
    }

    /// Fails if any work is unfinished: an undo record, a TCC or 3PC branch, a prepared
    /// transaction, reserved stock or money, or a waiting message.
    pub(crate) async fn nothing_left(&self) -> Result<()> {
        for (name, pool) in self.each() {
            let tables = pool.tables().await?;
            for (table, condition, what) in LEFT_OVER {
                if tables.iter().any(|known| known == table) {
                    let rows: Vec<(i64,)> = pool
                        .rows(&format!("SELECT count(*) FROM {table} WHERE {condition}"))
                        .await?;
                    let left: i64 = rows.iter().map(|(count,)| count).sum();
                    ensure!(left == 0, "{left} {what} are left in the {name} database");
                }
            }
            let left = prepared(pool).await?;
            ensure!(
                left == 0,
                "{left} prepared transactions are left in the {name} database"
            );
        }
        Ok(())
    }

    pub(crate) async fn close(&self) {
        for (_, pool) in self.each() {
            pool.close().await;
        }
    }
}

/// Returns the migrations that the three services run at startup.
fn migrations(kind: DatabaseKind) -> [&'static str; 3] {
    match kind {
        DatabaseKind::Postgres => [
            include_str!("../../order/migrations/postgres/0001_orders.sql"),
            include_str!("../../stock/migrations/postgres/0001_stock.sql"),
            include_str!("../../account/migrations/postgres/0001_accounts.sql"),
        ],
        DatabaseKind::MariaDb | DatabaseKind::MySql => [
            include_str!("../../order/migrations/mariadb/0001_orders.sql"),
            include_str!("../../stock/migrations/mariadb/0001_stock.sql"),
            include_str!("../../account/migrations/mariadb/0001_accounts.sql"),
        ],
        DatabaseKind::Sqlite => [
            include_str!("../../order/migrations/sqlite/0001_orders.sql"),
            include_str!("../../stock/migrations/sqlite/0001_stock.sql"),
            include_str!("../../account/migrations/sqlite/0001_accounts.sql"),
        ],
    }
}

/// Counts the prepared transactions in this database.
async fn prepared(pool: &Pool) -> Result<i64> {
    let count: Vec<(i64,)> = match pool {
        Pool::Postgres(_) => {
            let sql = "SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database()";
            pool.rows(sql).await?
        }
        // XA RECOVER covers the whole server, so count only names that contain this database's id.
        Pool::MariaDb(pool) => {
            let id: Option<String> =
                sqlx::query_scalar("SELECT CAST(MAX(database_id) AS CHAR) FROM accede_meta")
                    .fetch_one(pool)
                    .await?;
            let id = id.unwrap_or_default().replace('-', "");
            let listed = sqlx::raw_sql("XA RECOVER").fetch_all(pool).await?;
            let mut count = 0;
            for row in &listed {
                let name: Vec<u8> = row.try_get_unchecked("data")?;
                count += i64::from(String::from_utf8_lossy(&name).contains(&id));
            }
            vec![(count,)]
        }
        Pool::Sqlite(_) => Vec::new(),
    };
    Ok(count.iter().map(|(count,)| count).sum())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::process::Command;

    use rustix::process::Signal;

    use super::*;
    use crate::{
        books::tests::{full, items},
        process::Process,
    };

    /// A temporary server with three empty databases.
    pub(crate) struct TemporaryServer {
        pub(crate) urls: DatabaseUrls,
        process: Option<Process>,
        _home: tempfile::TempDir,
    }

    impl TemporaryServer {
        pub(crate) async fn start(kind: DatabaseKind) -> Self {
            let home = tempfile::tempdir().expect("a folder");
            // The database server runs as another user, and must reach its directory inside this
            // one.
            let open = Command::new("chmod").arg("711").arg(home.path()).status();
            assert!(open.expect("runs").success());
            let port = crate::shop::free_port().expect("a port is free");
            let (process, urls) = crate::server::start(kind, home.path(), port, false)
                .await
                .expect("starts");
            Self {
                urls,
                process,
                _home: home,
            }
        }
    }

    async fn check_fill_and_read_back(kind: DatabaseKind) {
        let server = TemporaryServer::start(kind).await;
        let databases = Databases::connect(&server.urls, ShopMode::Mixed)
            .await
            .expect("connects");
        databases.refuse_used().await.expect("empty");
        for ((_, pool), sql) in databases.each().into_iter().zip(migrations(kind)) {
            for _ in 0..2 {
                let again = pool.execute(sql.to_owned()).await;
                again.expect("may be repeated");
            }
        }
        let error = databases.refuse_used().await.unwrap_err().to_string();
        assert!(
            error.contains("order database already contains order_items, orders, parcels"),
            "{error}"
        );
        databases.fill().await.expect("fills");
        assert_eq!(databases.read().await.expect("reads"), full());
        for (pool, sql) in [
            (
                &databases.stock,
                "UPDATE stock SET count = count - 2 WHERE product = 1",
            ),
            (
                &databases.account,
                "UPDATE accounts SET balance = balance - 4900 WHERE user_id = 7",
            ),
            (
                &databases.order,
                "INSERT INTO orders (id, reference, user_id, paid) VALUES (1, 'a', 7, 4900); \
                 INSERT INTO order_items VALUES (1, 1, 1, 2); INSERT INTO parcels VALUES ('a', 2)",
            ),
        ] {
            pool.execute(sql.to_owned()).await.expect("orders");
        }
        let books = databases.read().await.expect("reads");
        assert_eq!(books, full().with("a", 7, &items()[..1]));
        books.check().expect("they add up");
        databases.drop_tables().await.expect("drops");
        databases.refuse_used().await.expect("empty again");
        databases.close().await;
        assert_eq!(server.process.is_none(), kind == DatabaseKind::Sqlite);
        if let Some(mut server) = server.process {
            server.signal(Signal::CONT).expect("runs");
            server.stop().await.expect("the server stops cleanly");
        }
    }

    #[tokio::test]
    async fn shop_data_is_written_and_read_back_on_postgres() {
        check_fill_and_read_back(DatabaseKind::Postgres).await;
    }

    #[tokio::test]
    async fn shop_data_is_written_and_read_back_on_mariadb() {
        check_fill_and_read_back(DatabaseKind::MariaDb).await;
    }

    #[tokio::test]
    async fn shop_data_is_written_and_read_back_on_mysql() {
        check_fill_and_read_back(DatabaseKind::MySql).await;
    }

    #[tokio::test]
    async fn shop_data_is_written_and_read_back_on_sqlite() {
        check_fill_and_read_back(DatabaseKind::Sqlite).await;
    }
}
