//! Generates orders. An order lists the statements that each service runs, so that Rust and Java
//! run exactly the same SQL.

use std::{collections::BTreeMap, time::Duration};

use clap::ValueEnum;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde::{Deserialize, Serialize};

/// The number of products, and of users.
pub(super) const ROWS: i64 = 100_000;
pub(super) const DISTRICTS: i64 = 1000;
/// The price of every product, in cents.
pub(super) const PRICE: i64 = 250;
const HOT_ROWS: i64 = 10;

/// The SQL statements, one per line, in the order of [`Sql`].
pub(super) const STATEMENTS: &str = include_str!("../../orders/statements.sql");

#[derive(Clone, Copy)]
enum Sql {
    Price,
    Deduct,
    Count,
    Order,
    Item,
    Debit,
    Duplicates,
    Balance,
}

/// The services' names, in the order of [`Service`].
pub(super) const SERVICES: [&str; 3] = ["stock", "order", "account"];

#[derive(Clone, Copy)]
enum Service {
    Stock,
    Order,
    Account,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    /// The example shop's order of one product: three branches with four statements.
    Order,
    /// The same order, but each service reads its row before it writes, as an ORM does.
    ReadFirst,
    /// Shaped like TPC-C's new-order: 5 to 15 lines and a district's counter, and 1 % roll back.
    NewOrder,
    /// An order of five products, with a local transaction for each of them in each service.
    FiveCommits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Rows {
    /// 100,000 products and 1,000 districts.
    Uniform,
    /// 10 products for order and five-commits, and 10 districts for new-order.
    Hot,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) id: i64,
    pub(super) calls: Vec<Call>,
    /// Whether the order names a product or an account that does not exist, and so fails after its
    /// first branch has committed.
    #[serde(skip)]
    pub(super) is_invalid: bool,
    /// Whether it fails only in its last branch, the payment.
    #[serde(skip)]
    pub(super) is_declined: bool,
}

/// A call to one service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Call {
    pub(super) service: usize,
    pub(super) statements: Vec<Statement>,
}

/// A statement with its parameters. The order fails if the statement finds or changes no row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Statement {
    /// The index of a line in [`STATEMENTS`].
    pub(super) sql: usize,
    pub(super) values: Vec<i64>,
    /// The local transaction commits after this statement, and the call goes on in a new one.
    pub(super) commits: bool,
}

/// Splits the statements of a call into its local transactions.
pub(super) fn transactions(statements: &[Statement]) -> impl Iterator<Item = &[Statement]> {
    statements.split_inclusive(|statement| statement.commits)
}

fn call(service: Service, statements: impl IntoIterator<Item = (Sql, Vec<i64>)>) -> Call {
    let statement = |(sql, values)| Statement {
        sql: sql as usize,
        values,
        commits: false,
    };
    Call {
        service: service as usize,
        statements: statements.into_iter().map(statement).collect(),
    }
}

impl Call {
    /// Gives each of the last `count` statements its own local transaction. Earlier statements share
    /// the first one.
    fn split_into(mut self, count: usize) -> Self {
        for statement in self.statements.iter_mut().rev().take(count).skip(1) {
            statement.commits = true;
        }
        self
    }
}

impl Order {
    /// Generates an order. `index` is its position in the round.
    pub(super) fn new(
        id: i64,
        index: usize,
        workload: Workload,
        rows: Rows,
        random: &mut StdRng,
    ) -> Self {
        let hot_or = |all| if rows == Rows::Hot { HOT_ROWS } else { all };
        let (lines, products) = match workload {
            Workload::Order | Workload::ReadFirst => (1, hot_or(ROWS)),
            Workload::FiveCommits => (5, hot_or(ROWS)),
            Workload::NewOrder => (random.random_range(5..=15), ROWS),
        };
        // Sorted by product, so that two orders cannot deadlock.
        let mut counts = BTreeMap::new();
        while counts.len() < lines {
            counts.insert(
                random.random_range(1..=products),
                random.random_range(1..=10),
            );
        }
        let is_invalid = workload == Workload::NewOrder && index % 100 == 10;
        if is_invalid {
            counts.pop_last();
            counts.insert(ROWS + 1, 1);
        }
        let (user, paid) = (
            random.random_range(1..=ROWS),
            PRICE * counts.values().sum::<i64>(),
        );
        let items = (1..)
            .zip(&counts)
            .map(|(position, (&product, &count))| (Sql::Item, vec![id, position, product, count]));
        let saved = [(Sql::Order, vec![id, id, user, paid])]
            .into_iter()
            .chain(items);
        let deduct = |(&product, &count)| (Sql::Deduct, vec![count, product]);
        let priced = counts
            .iter()
            .flat_map(|line| [(Sql::Price, vec![*line.0]), deduct(line)]);
        let debit = call(Service::Account, [(Sql::Debit, vec![paid, user])]);
        let calls = match workload {
            Workload::Order => vec![
                call(Service::Stock, counts.iter().map(deduct)),
                call(Service::Order, saved),
                debit,
            ],
            Workload::ReadFirst => vec![
                call(Service::Stock, priced),
                call(
                    Service::Order,
                    [(Sql::Duplicates, vec![id])].into_iter().chain(saved),
                ),
                call(
                    Service::Account,
                    [(Sql::Balance, vec![user]), (Sql::Debit, vec![paid, user])],
                ),
            ],
            Workload::FiveCommits => {
                let debits = counts
                    .values()
                    .map(|count| (Sql::Debit, vec![PRICE * count, user]));
                let calls = [
                    call(Service::Stock, counts.iter().map(deduct)),
                    call(Service::Order, saved),
                    call(Service::Account, debits),
                ];
                calls.map(|call| call.split_into(lines)).into()
            }
            Workload::NewOrder => {
                let count = (Sql::Count, vec![random.random_range(1..=hot_or(DISTRICTS))]);
                vec![
                    call(Service::Order, [count].into_iter().chain(saved)),
                    call(Service::Stock, priced),
                    debit,
                ]
            }
        };
        Self {
            id,
            calls,
            is_invalid,
            is_declined: false,
        }
    }

    /// Charges an account that does not exist, unless the order fails anyway.
    fn decline(&mut self) {
        self.is_declined = !std::mem::replace(&mut self.is_invalid, true);
        let statements = self.calls.iter_mut().flat_map(|call| &mut call.statements);
        for debit in statements.filter(|statement| statement.sql == Sql::Debit as usize) {
            debit.values[1] = ROWS + 1;
        }
    }
}

/// The parameters of one round. Every variant gets the same orders.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) workload: Workload,
    pub(super) rows: Rows,
    /// The percentage of orders that are declined.
    pub(super) declined: u32,
    pub(super) rate: u32,
    pub(super) time: Duration,
    pub(super) seed: u32,
}

impl Load {
    /// Generates the orders, each with the time at which it is due. `id` returns the next order id.
    pub(super) fn orders(self, mut id: impl FnMut() -> i64) -> Vec<(Duration, Order)> {
        let mut random = StdRng::seed_from_u64(u64::from(self.rate) << 32 | u64::from(self.seed));
        // A fixed number of uniformly distributed times is a Poisson process with exactly this rate.
        let count = u64::from(self.rate) * self.time.as_secs();
        let mut times: Vec<_> = (0..count)
            .map(|_| self.time.mul_f64(random.random()))
            .collect();
        times.sort_unstable();
        let order = |(index, due)| {
            let mut order = Order::new(id(), index, self.workload, self.rows, &mut random);
            // This spreads them evenly, and leaves the other orders as they are.
            let declined = self.declined as usize;
            if index * declined % 100 < declined {
                order.decline();
            }
            (due, order)
        };
        times.into_iter().enumerate().map(order).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_five_commits_has_several_local_transactions_per_service() {
        for (workload, expected) in [
            (Workload::Order, 1),
            (Workload::NewOrder, 1),
            (Workload::FiveCommits, 5),
        ] {
            let order = Order::new(1, 0, workload, Rows::Hot, &mut StdRng::seed_from_u64(1));
            let counts = order
                .calls
                .iter()
                .map(|call| transactions(&call.statements).count());
            assert_eq!(counts.collect::<Vec<_>>(), [expected; 3]);
        }
    }
}
