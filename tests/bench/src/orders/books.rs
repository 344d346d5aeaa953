//! Creates the shop's tables, and checks that stock, orders and money balance.

use std::{collections::HashSet, time::Duration};

use sqlx::AssertSqlSafe;

use super::{
    servers::Database,
    shop::Shop,
    way::Decider,
    workload::{DISTRICTS, PRICE, ROWS, Workload},
};
use crate::clock;

/// The initial stock of each product, and the initial balance of each account.
const INITIAL_AMOUNT: i64 = 1_000_000_000;
/// How long phase two may take after a round, before the round counts as inconsistent.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

macro_rules! example_migration {
    ($service:literal, $file:literal) => {
        include_str!(concat!(
            "../../../../examples/shop/",
            $service,
            "/migrations/postgres/0001_",
            $file,
            ".sql"
        ))
    };
}

/// The SQL that creates and fills the tables of each service.
pub(super) fn tables() -> [String; 3] {
    [
        format!(
            "{} INSERT INTO stock (product, name, unit_price, count)
             SELECT n, 'product ' || n, {PRICE}, {INITIAL_AMOUNT} FROM generate_series(1, {ROWS}) n;",
            example_migration!("stock", "stock")
        ),
        format!(
            "{} CREATE TABLE districts (district bigint PRIMARY KEY, orders bigint NOT NULL);
             INSERT INTO districts SELECT generate_series(1, {DISTRICTS}), 0;",
            example_migration!("order", "orders")
        ),
        format!(
            "{} INSERT INTO accounts (user_id, balance) SELECT generate_series(1, {ROWS}), {INITIAL_AMOUNT};",
            example_migration!("account", "accounts")
        ),
    ]
}

async fn number(database: &Database, sql: String) -> sqlx::Result<i64> {
    let query = sqlx::query_scalar(AssertSqlSafe(format!(
        "SELECT coalesce(({sql}), 0)::bigint"
    )));
    query.fetch_one(&database.pool).await
}

/// Waits until no undo record or prepared transaction is left. Returns how long that took, or
/// `None` if it did not happen.
pub(super) async fn settle(shop: &Shop) -> anyhow::Result<Option<Duration>> {
    let mut left =
        "SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database()".to_owned();
    if !matches!(
        shop.way.decider(),
        Decider::Uncoordinated | Decider::Database
    ) {
        left = format!("({left}) + (SELECT count(*) FROM undo_log WHERE log_status = 0)");
    }
    let start = clock::now();
    for database in &shop.databases {
        while number(database, left.clone()).await? > 0 {
            if clock::now() - start > TIMEOUT {
                return Ok(None);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(Some(clock::now() - start))
}

/// The sums of stock, order counters and money in the shop's databases, which orders change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Totals {
    stock: i64,
    counted: i64,
    money: i64,
}

impl Totals {
    pub(super) async fn of(shop: &Shop) -> sqlx::Result<Self> {
        let sum = |at: usize, sql: &str| number(&shop.databases[at], sql.to_owned());
        Ok(Self {
            stock: sum(0, "SELECT sum(count) FROM stock").await?,
            counted: sum(1, "SELECT sum(orders) FROM districts").await?,
            money: sum(2, "SELECT sum(balance) FROM accounts").await?,
        })
    }
}

/// The ids of a round's orders, grouped by the front-end service's response.
#[derive(Default)]
pub(super) struct Responses {
    pub(super) committed: Vec<i64>,
    /// Orders that were rolled back because their product or account does not exist.
    pub(super) invalid: Vec<i64>,
    /// The orders that were meant to fail after they had taken their stock, whatever the response.
    pub(super) declined: Vec<i64>,
    /// Orders that were rolled back for any other reason.
    pub(super) refused: Vec<i64>,
    pub(super) unknown: Vec<i64>,
}

/// The totals before and after a round, and the orders that the round stored.
pub(super) struct Books {
    before: Totals,
    after: Totals,
    /// The id, the amount paid in cents and the total quantity of each order that was stored.
    saved: Vec<(i64, i64, i64)>,
    is_atomic: bool,
}

impl Books {
    pub(super) async fn read(
        shop: &Shop,
        before: Totals,
        responses: &Responses,
    ) -> sqlx::Result<Self> {
        let Responses {
            committed,
            invalid,
            refused,
            unknown,
            declined: _,
        } = responses;
        let ids = [committed, invalid, refused, unknown]
            .map(Vec::as_slice)
            .concat();
        let saved = sqlx::query_as(
            "SELECT id, paid, (SELECT coalesce(sum(count), 0)::bigint FROM order_items WHERE order_id = id)
             FROM orders WHERE id = ANY($1)",
        );
        Ok(Self {
            before,
            after: Totals::of(shop).await?,
            saved: saved.bind(ids).fetch_all(&shop.databases[1].pool).await?,
            is_atomic: shop.way.decider() != Decider::Uncoordinated,
        })
    }

    /// Describes the first inconsistency between the totals, the stored orders and the responses,
    /// if there is one.
    pub(super) fn imbalance(&self, responses: &Responses, workload: Workload) -> Option<String> {
        let mut saved = self.saved.clone();
        if !self.is_atomic {
            // Plain SQL cannot roll back the first branch of an order that fails.
            saved.retain(|(id, ..)| !responses.invalid.contains(id));
        }
        let ids: HashSet<i64> = saved.iter().map(|&(id, ..)| id).collect();
        if let Some(id) = responses.committed.iter().find(|id| !ids.contains(id)) {
            return Some(format!("order {id} was committed but is missing"));
        }
        let mut rolled_back = responses.invalid.iter().chain(&responses.refused);
        if let Some(id) = rolled_back.find(|id| ids.contains(id)) {
            return Some(format!("order {id} was rolled back but exists"));
        }
        let counted = match workload {
            Workload::Order | Workload::ReadFirst | Workload::FiveCommits => 0,
            Workload::NewOrder => self.saved.len() as i64,
        };
        let has_taken_stock = |id| ids.contains(id) || responses.declined.contains(id);
        let taken = self.saved.iter().filter(|(id, ..)| has_taken_stock(id));
        let expected = Totals {
            stock: self.before.stock - taken.map(|&(_, _, pieces)| pieces).sum::<i64>(),
            counted: self.before.counted + counted,
            money: self.before.money - saved.iter().map(|&(_, cents, _)| cents).sum::<i64>(),
        };
        (self.after != expected).then(|| format!("expected {expected:?}, found {:?}", self.after))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the totals still balance after `change`, in a round in which order 1 was
    /// committed and order 2 was invalid.
    fn balances(change: impl FnOnce(&mut Books)) -> bool {
        let mut books = Books {
            before: Totals {
                stock: 10,
                counted: 0,
                money: 1000,
            },
            after: Totals {
                stock: 8,
                counted: 1,
                money: 500,
            },
            saved: vec![(1, 500, 2)],
            is_atomic: true,
        };
        change(&mut books);
        let responses = Responses {
            committed: vec![1],
            invalid: vec![2],
            ..Responses::default()
        };
        books.imbalance(&responses, Workload::NewOrder).is_none()
    }

    #[test]
    fn balance_check_detects_partially_applied_orders() {
        assert!(balances(|_| {}));
        assert!(!balances(|books| books.after.stock += 2));
        assert!(!balances(|books| books.after.money -= 250));
        assert!(!balances(|books| books.after.counted += 1));
        assert!(!balances(
            |books| (books.saved, books.after) = (Vec::new(), books.before)
        ));
        for is_atomic in [true, false] {
            let first_branch_stays = |books: &mut Books| {
                books.saved.push((2, 250, 1));
                books.after.counted += 1;
                books.is_atomic = is_atomic;
            };
            assert_eq!(balances(first_branch_stays), !is_atomic);
        }
    }
}
