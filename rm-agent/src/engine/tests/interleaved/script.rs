//! Generates the steps of two sessions that work on orders and their payments.

use crate::engine::tests::{On, random::Random};

pub(super) const TABLES: [&str; 3] = ["orders", "payment", "line"];

const RESET: &str = "DELETE FROM line; DELETE FROM payment; DELETE FROM orders;
INSERT INTO orders (id, status, total) VALUES (1, 'new', 10), (2, 'new', 20), (3, '7', 0), (4, 'sent', 40);
INSERT INTO payment VALUES (1, 1, 10), (2, 3, 0); INSERT INTO line VALUES (1, 1), (2, 2), (3, 4)";

pub(super) fn schema(on: On) -> String {
    let tables = "
CREATE TABLE orders (id INTEGER PRIMARY KEY, status VARCHAR(9) NOT NULL, total INTEGER NOT NULL);
CREATE TABLE payment (id INTEGER PRIMARY KEY, order_id INTEGER NOT NULL, amount INTEGER NOT NULL);
CREATE INDEX payment_order ON payment (order_id);
CREATE TABLE line (id INTEGER PRIMARY KEY, order_id INTEGER);
CREATE VIEW paid AS SELECT order_id FROM payment WHERE amount > 0;
CREATE VIEW sums AS SELECT order_id, SUM(amount) AS amount FROM payment GROUP BY order_id;";
    let function = "CREATE FUNCTION payments(wanted INT) RETURNS INT READS SQL DATA
        RETURN (SELECT COUNT(*) FROM payment WHERE order_id = wanted);
        CREATE VIEW unpaid AS SELECT id, total FROM orders WHERE payments(id) = 0;";
    // Only `Script::reset` recalculates the statistics.
    let statistics = TABLES.map(|table| format!("ALTER TABLE {table} STATS_AUTO_RECALC = 0"));
    match on {
        On::MariaDb => [tables, function, &statistics.join("; ")].concat(),
        On::Postgres | On::Sqlite => tables.to_owned(),
    }
}

/// In all templates, `#` stands for the id of any order.
const CONDITIONS: &[&str] = &[
    "id = #",
    "1 = 1",
    "total > 10",
    "id = # AND NOT EXISTS (SELECT 1 FROM payment WHERE order_id = orders.id)",
    "NOT EXISTS (SELECT 1 FROM payment WHERE order_id = orders.id)",
    "id IN (SELECT order_id FROM payment)",
    "id NOT IN (SELECT order_id FROM paid)",
    "total <= (SELECT amount FROM sums WHERE order_id = orders.id)",
    "id IN (SELECT # UNION SELECT order_id FROM payment)",
    "id IN (SELECT order_id FROM (SELECT order_id FROM payment ORDER BY id DESC LIMIT 2) latest)",
    "id IN (WITH large AS (SELECT order_id FROM payment WHERE amount > 9) SELECT order_id FROM large)",
    "id IN (SELECT order_id FROM line WHERE order_id IN (SELECT order_id FROM payment))",
    "total = (SELECT MAX(total) FROM orders)",
    // Some servers reject the rest.
    "total / 0 IS NULL",
    "id = # AND 100 / total > 1",
    "id IN ('1,2')",
    "status = 7",
    "status = 7 AND CURRENT_DATE > '2020-01-01'",
    "id IN (SELECT 10 / amount FROM payment)",
    "id = (SELECT order_id FROM payment)",
];

/// `?` stands for a condition.
const WRITES: &[&str] = &[
    "UPDATE orders SET total = total + 1 WHERE ?",
    "UPDATE orders SET status = '8' WHERE ?",
    "UPDATE orders SET total = (SELECT COUNT(*) FROM payment) WHERE ?",
    "DELETE FROM orders WHERE ?",
];

const WRITES_ON_MARIADB: &[&str] = &[
    "UPDATE orders SET total = 1 WHERE payments(id) = 0",
    "UPDATE orders SET total = 2 WHERE id IN (SELECT order_id FROM payment) ORDER BY id DESC LIMIT 1",
    "UPDATE orders SET total = 3 WHERE 100 / total > 1 ORDER BY id LIMIT #",
    "UPDATE orders JOIN sums ON order_id = id SET total = amount",
    "UPDATE orders JOIN (SELECT DISTINCT order_id FROM payment) p ON order_id = id SET total = 4",
    "DELETE orders FROM orders LEFT JOIN paid ON order_id = id WHERE order_id IS NULL",
    "DELETE FROM orders WHERE payments(id) > 0",
    "DELETE FROM unpaid",
    "DELETE FROM orders ORDER BY id LIMIT 1",
    "DELETE FROM orders WHERE id IN (SELECT id FROM orders) ORDER BY id LIMIT 1",
];

const PAYMENTS: &[&str] = &[
    "INSERT INTO payment VALUES (?, #, 50)",
    "INSERT INTO payment VALUES (?, 2, 20)",
    "DELETE FROM payment WHERE id = 1",
    "UPDATE payment SET amount = 30 WHERE id = 2",
];

/// DDL, its reversal, and a write that is recorded differently in between.
type Migration = [&'static str; 3];

const MIGRATIONS: &[Migration] = &[
    [
        "ALTER TABLE orders ADD COLUMN extra INTEGER DEFAULT 1",
        "ALTER TABLE orders DROP COLUMN extra",
        "UPDATE orders SET extra = 9 WHERE id = #",
    ],
    [
        "ALTER TABLE orders ADD COLUMN extra INTEGER",
        "ALTER TABLE orders DROP COLUMN extra",
        "INSERT INTO orders VALUES (1#, '9', 9, 9)",
    ],
];

const MIGRATIONS_ON_MARIADB: &[Migration] = &[
    [
        "ALTER TABLE orders MODIFY total DECIMAL(9, 2) NOT NULL",
        "ALTER TABLE orders MODIFY total INTEGER NOT NULL",
        "UPDATE orders SET total = 1.5 WHERE id = #",
    ],
    [
        "ALTER TABLE line ADD CONSTRAINT of_order FOREIGN KEY (order_id) REFERENCES orders (id) ON DELETE CASCADE",
        "ALTER TABLE line DROP FOREIGN KEY of_order; ALTER TABLE line DROP INDEX of_order",
        "DELETE FROM orders WHERE id = #",
    ],
    [
        "CREATE TRIGGER changed AFTER UPDATE ON orders FOR EACH ROW DELETE FROM line WHERE id = 1",
        "DROP TRIGGER changed",
        "UPDATE orders SET total = 5 WHERE id = #",
    ],
];

#[derive(Debug)]
pub(super) enum Step {
    /// The second session commits this, unless it would have to wait.
    Second(String),
    /// Fixes the transaction's snapshot.
    Read(&'static str),
    Write {
        sql: String,
        is_prepared: bool,
        /// What the second session has written and not committed when the write starts.
        open: Option<String>,
    },
}

pub(super) struct Script {
    on: On,
    applied: Option<Migration>,
    /// The SQL that sets up the first session.
    pub(super) settings: String,
    payments: usize,
}

fn fill(template: &str, value: &str, random: &mut Random) -> String {
    template
        .replace('?', value)
        .replace('#', &(1 + random.below(4)).to_string())
}

impl Script {
    pub(super) fn new(on: On, random: &mut Random) -> Self {
        let level = *random.pick(&[
            "READ COMMITTED",
            "REPEATABLE READ",
            "REPEATABLE READ",
            "SERIALIZABLE",
        ]);
        let settings = match on {
            On::Sqlite => "SELECT 1".to_owned(),
            On::Postgres => format!("SET default_transaction_isolation = '{level}'"),
            // MariaDB's snapshot isolation would fail most of the writes.
            On::MariaDb => format!(
                "SET SESSION TRANSACTION ISOLATION LEVEL {level}; \
                 SET sql_safe_updates = {}, sql_mode = {} /*M!101108 , innodb_snapshot_isolation = OFF */",
                random.once_in(6),
                if random.once_in(5) { "''" } else { "DEFAULT" },
            ),
        };
        Self {
            on,
            settings,
            applied: None,
            payments: 2,
        }
    }

    /// The SQL that restores the initial rows. Whether `sql_safe_updates` rejects a join depends on
    /// its plan, so with that setting both databases also need the same statistics.
    pub(super) fn reset(&self) -> String {
        if self.settings.contains("sql_safe_updates = true") {
            format!("{RESET}; ANALYZE TABLE {}", TABLES.join(", "))
        } else {
            RESET.to_owned()
        }
    }

    pub(super) fn has_trigger(&self) -> bool {
        self.applied
            .is_some_and(|[ddl, ..]| ddl.contains("TRIGGER"))
    }

    pub(super) fn revert(&mut self) -> Option<&'static str> {
        self.applied.take().map(|[_, reversal, _]| reversal)
    }

    /// Applies a migration, or reverts the previous one.
    pub(super) fn migrate(&mut self, random: &mut Random) -> &'static str {
        let choices = if self.on == On::MariaDb && random.once_in(2) {
            MIGRATIONS_ON_MARIADB
        } else {
            MIGRATIONS
        };
        self.revert()
            .unwrap_or_else(|| self.applied.insert(*random.pick(choices))[0])
    }

    fn payment(&mut self, random: &mut Random) -> String {
        self.payments += 1;
        let template = *random.pick(PAYMENTS);
        fill(template, &self.payments.to_string(), random)
    }

    fn write(&self, random: &mut Random) -> String {
        let template = match self.applied {
            Some([.., write]) if random.once_in(3) => write,
            _ if self.on == On::MariaDb && random.once_in(4) => *random.pick(WRITES_ON_MARIADB),
            _ => *random.pick(WRITES),
        };
        let condition = *random.pick(CONDITIONS);
        // A prepared statement keeps its `sql_mode`, so each mode has its own texts.
        let is_lax = self.settings.contains("sql_mode = ''");
        fill(template, condition, random) + if is_lax { " /* lax */" } else { "" }
    }

    /// The steps of one transaction.
    pub(super) fn steps(&mut self, random: &mut Random) -> Vec<Step> {
        let mut steps = Vec::new();
        if !random.once_in(4) {
            steps.push(Step::Read("SELECT id FROM orders"));
        }
        for number in 0..1 + random.below(3) {
            if number == 0 || random.once_in(3) {
                steps.push(Step::Second(if random.once_in(4) {
                    fill("UPDATE orders SET total = 15 WHERE id = #", "", random)
                } else {
                    self.payment(random)
                }));
            }
            // SQLite has one writer at a time.
            let has_open = number == 0 && self.on != On::Sqlite && random.once_in(3);
            steps.push(Step::Write {
                sql: self.write(random),
                is_prepared: random.once_in(2),
                open: has_open.then(|| self.payment(random)),
            });
        }
        steps
    }
}
