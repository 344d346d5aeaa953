//! Generates applications that get no error on a direct connection.

use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};

pub(super) const TABLES: [&str; 3] = ["account", "ledger", "stock"];
pub(super) const IDS: [i32; 2] = [1, 2];

/// A table, and the id of one of its rows. The row's unique `code` is 100 more.
pub(super) type Row = (&'static str, i32);

#[derive(Debug)]
pub(super) struct Statement {
    /// Its placeholder is `?`.
    pub(super) sql: String,
    pub(super) parameter: Option<i32>,
}

/// The local transactions of one order, and the rows that they increment.
#[derive(Debug)]
pub(super) struct Order {
    pub(super) transactions: Vec<Vec<Statement>>,
    pub(super) rows: Vec<Row>,
    pub(super) is_declined: bool,
}

/// How an application reads the tables that it writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Never,
    /// A local transaction locks its rows first, and then writes them in the opposite order.
    ForUpdate,
    /// It may see undecided values, so it needs the caller's `retries`.
    WithoutLock,
}

#[derive(Debug)]
pub(super) struct Application {
    /// The order in which all transactions lock these rows.
    pub(super) rows: Vec<Row>,
    pub(super) reading: Reading,
    /// The column that names a row.
    key: &'static str,
    binds: bool,
    /// An order writes its first row again, in a later local transaction.
    returns: bool,
    /// An order inserts a child of each row before it writes the row, and not afterward.
    inserts_child_first: bool,
    /// An order commits locally after this many rows.
    rows_per_commit: usize,
}

impl Application {
    pub(super) fn generate(seed: u64, is_postgres: bool, random: &mut StdRng) -> Self {
        let mut tables = TABLES;
        tables.shuffle(random);
        // The first application has all orders on one row.
        let (table_count, most_ids) = if seed == 0 { (1, 1) } else { (2, 2) };
        let mut rows = Vec::new();
        for table in tables.into_iter().take(table_count) {
            let mut ids = IDS;
            ids.shuffle(random);
            let ids = ids.into_iter().take(random.random_range(1..=most_ids));
            rows.extend(ids.map(|id| (table, id)));
        }
        let readings = [Reading::Never, Reading::ForUpdate, Reading::WithoutLock];
        Self {
            rows,
            reading: readings[seed as usize % readings.len()],
            key: if seed % 4 == 1 { "code" } else { "id" },
            binds: seed % 4 < 2,
            returns: seed % 4 != 1,
            // On InnoDB, that deadlocks on a direct connection too.
            inserts_child_first: is_postgres && seed % 3 != 1,
            rows_per_commit: random.random_range(1..=3),
        }
    }

    /// Most orders want most of the rows, and a tenth are declined.
    pub(super) fn order(&self, id: usize, random: &mut StdRng) -> Order {
        let wanted = self.rows.iter().copied();
        let wanted = wanted.filter(|_| self.rows.len() == 1 || random.random_bool(0.85));
        let mut rows = Vec::from_iter(wanted);
        let parts = rows.chunks(self.rows_per_commit);
        let mut transactions = Vec::from_iter(parts.map(|rows| self.statements(rows)));
        if let Some(&first) = rows.first().filter(|_| self.returns) {
            transactions.push(self.statements(&[first]));
            rows.push(first);
        }
        transactions.push(vec![plain(format!("INSERT INTO orders VALUES ({id})"))]);
        Order {
            transactions,
            rows,
            is_declined: id % 10 == 1,
        }
    }

    /// The statements of one local transaction.
    fn statements(&self, rows: &[Row]) -> Vec<Statement> {
        let mut statements = vec![plain("SELECT price FROM catalog".into())];
        let mut rows = rows.to_vec();
        if self.reading == Reading::ForUpdate {
            let lock = |&row: &Row| self.on(row, "SELECT n FROM {table} WHERE {key} FOR UPDATE");
            statements.extend(rows.iter().map(lock));
            rows.reverse();
        }
        for row @ (table, id) in rows {
            let mut pair = [
                self.on(row, "UPDATE {table} SET n = n + 1 WHERE {key}"),
                plain(format!("INSERT INTO {table}_line (parent) VALUES ({id})")),
            ];
            if self.inserts_child_first {
                pair.reverse();
            }
            statements.extend(pair);
            if self.reading == Reading::WithoutLock {
                statements.push(plain(format!("SELECT sum(n) FROM {table}")));
            }
        }
        statements
    }

    /// Fills in a statement on one row.
    fn on(&self, (table, id): Row, template: &str) -> Statement {
        let value = if self.key == "code" { id + 100 } else { id };
        let parameter = self.binds.then_some(value);
        let condition = match parameter {
            Some(_) => format!("{} = ?", self.key),
            None => format!("{} = {value}", self.key),
        };
        let sql = template.replace("{table}", table);
        Statement {
            sql: sql.replace("{key}", &condition),
            parameter,
        }
    }
}

fn plain(sql: String) -> Statement {
    let parameter = None;
    Statement { sql, parameter }
}
