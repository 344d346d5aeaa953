//! Checks the rows that cascades and triggers write in the shop whose services are in Python, Node
//! and Go.
//!
//! No service names these rows' tables in its SQL. Their content follows from the orders, so the
//! check fails if a rollback misses them or fires a trigger again.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use shop_api::database::DatabaseKind;

use crate::{books::Books, databases::Databases, shop::Part};

/// The tables from which an order deletes rows through `ON DELETE CASCADE`, each with its service
/// and a query. For each row, the query returns the user and the product (0 for any) whose order
/// deletes it, and the row joined with its parent as text.
const CASCADES: [(Part, &str, &str); 3] = [
    (
        Part::Stock,
        "alerts",
        "SELECT user_id, product, concat_ws(' ', id, event) \
         FROM watches JOIN alerts ON watch_id = id",
    ),
    (
        Part::Account,
        "coupons",
        "SELECT user_id, 0 * user_id, concat_ws(' ', made_at, code, percent) \
         FROM welcome_offers JOIN coupons USING (user_id)",
    ),
    (
        Part::Order,
        "cart_items",
        "SELECT user_id, 0 * user_id, concat_ws(' ', opened_at, product) \
         FROM carts JOIN cart_items USING (user_id)",
    ),
];

type CascadeRow = (i64, i64, String);

/// The check of one shop's databases.
pub(crate) struct SideEffects {
    /// The rows of each of [`CASCADES`] before the first order.
    initial: Vec<Vec<CascadeRow>>,
    /// Only PostgreSQL's schemas have triggers, because AT cannot undo their writes on MySQL.
    has_triggers: bool,
}

impl SideEffects {
    pub(crate) async fn before_orders(databases: &Databases, kind: DatabaseKind) -> Result<Self> {
        let mut all = Vec::new();
        for (service, table, sql) in CASCADES {
            let rows = databases.of(service).rows(sql).await?;
            ensure!(!rows.is_empty(), "{table} has no rows to delete");
            all.push(rows);
        }
        Ok(Self {
            initial: all,
            has_triggers: kind == DatabaseKind::Postgres,
        })
    }

    /// Fails unless the tables hold exactly what the orders in `books` have left.
    pub(crate) async fn check(&self, databases: &Databases, books: &Books) -> Result<()> {
        for ((service, table, sql), initial) in CASCADES.into_iter().zip(&self.initial) {
            let kept = initial
                .iter()
                .filter(|(user, product, _)| !has_ordered(books, *user, *product));
            let found = databases.of(service).rows(sql).await?;
            same_rows(table, kept.cloned().collect(), found)?;
        }
        if !self.has_triggers {
            return Ok(());
        }
        for (service, table, columns, expected) in written_by_triggers(books) {
            let sql = format!("SELECT {columns} FROM {table}");
            same_rows(table, expected, databases.of(service).rows(&sql).await?)?;
        }
        Ok(())
    }
}

fn has_ordered(books: &Books, user: i64, product: i64) -> bool {
    let orders = books.orders.values().filter(|order| order.user == user);
    let mut items = orders.flat_map(|order| &order.items);
    items.any(|(ordered, _)| product == 0 || product == *ordered)
}

/// A service, one of its tables, two of that table's columns, and the rows that they must hold.
type Written = (Part, &'static str, &'static str, Vec<(i64, i64)>);

fn written_by_triggers(books: &Books) -> [Written; 3] {
    let (mut movements, mut ledger, mut points) = (Vec::new(), Vec::new(), BTreeMap::new());
    for order in books.orders.values() {
        ledger.push((order.user, -order.paid));
        for &(product, count) in &order.items {
            movements.push((product, -count));
            *points.entry(order.user).or_insert(0) += count;
        }
    }
    let loyalty = points.into_iter().collect();
    [
        (Part::Stock, "movements", "product, change", movements),
        (Part::Account, "ledger", "user_id, change", ledger),
        (Part::Order, "loyalty", "user_id, points", loyalty),
    ]
}

/// Compares rows in any order. Duplicates count.
fn same_rows<T: Ord + std::fmt::Debug>(table: &str, expected: Vec<T>, found: Vec<T>) -> Result<()> {
    let mut surplus = BTreeMap::new();
    for (rows, sign) in [(expected, -1), (found, 1)] {
        for row in rows {
            *surplus.entry(row).or_insert(0) += sign;
        }
    }
    match surplus.into_iter().find(|(_, count)| *count != 0) {
        None => Ok(()),
        Some((row, ..0)) => bail!("{table} lacks the row {row:?}"),
        Some((row, _)) => bail!("{table} has the row {row:?}, which no order explains"),
    }
}

#[cfg(test)]
mod tests {
    use shop_api::mode::ShopMode;

    use super::*;
    use crate::{clients::Clients, databases::tests::TemporaryServer};

    #[tokio::test]
    async fn check_fails_if_an_undo_misses_rows_of_a_cascade_or_trigger() {
        let kind = DatabaseKind::Postgres;
        let server = TemporaryServer::start(kind).await;
        let databases = Databases::connect(&server.urls, ShopMode::At)
            .await
            .unwrap();
        let tables = Clients::Polyglot.tables(kind);
        databases.create_tables(kind, tables).await.unwrap();
        databases.fill().await.unwrap();
        let side_effects = SideEffects::before_orders(&databases, kind).await.unwrap();
        let books = databases.read().await.unwrap();
        side_effects.check(&databases, &books).await.unwrap();
        // Each table is changed and changed back, as a naive undo would do. The tables that are
        // checked last come first, so that each mistake is the first one found.
        for (service, sql, expected) in [
            (
                Part::Order,
                "INSERT INTO orders VALUES (1, 'a', 7, 0); \
                 INSERT INTO order_items VALUES (1, 1, 1, 2); \
                 DELETE FROM order_items; DELETE FROM orders",
                "loyalty has the row (7, 2)",
            ),
            (
                Part::Account,
                "UPDATE accounts SET balance = balance - 5 WHERE user_id = 7; \
                 UPDATE accounts SET balance = balance + 5 WHERE user_id = 7",
                "ledger has the row (7, -5)",
            ),
            (
                Part::Stock,
                "UPDATE stock SET count = count - 2 WHERE product = 1; \
                 UPDATE stock SET count = count + 2 WHERE product = 1",
                "movements has the row (1, -2)",
            ),
            (
                Part::Order,
                "DELETE FROM carts WHERE user_id = 7; INSERT INTO carts VALUES (7)",
                "cart_items lacks the row (7, 0",
            ),
            (
                Part::Account,
                "DELETE FROM welcome_offers WHERE user_id = 7; INSERT INTO welcome_offers VALUES (7)",
                "coupons lacks the row (7, 0",
            ),
            (
                Part::Stock,
                "DELETE FROM watches WHERE user_id = 7 AND product = 1; \
                 INSERT INTO watches (user_id, product) VALUES (7, 1)",
                "alerts lacks the row (7, 1",
            ),
        ] {
            databases.of(service).execute(sql.to_owned()).await.unwrap();
            assert_eq!(databases.read().await.unwrap(), books);
            let error = side_effects.check(&databases, &books).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
