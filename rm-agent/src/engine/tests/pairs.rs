//! Runs pairs of transactions on generated tables with many constraints, and compares the result
//! with plain SQL.
//!
//! The first transaction's branch has committed locally when the second one starts. Whatever
//! results the second one gets, and whichever is undone in whatever order, nothing may get stuck.
//! The tables must end up as if the committed transactions had run serially.
//!
//! `ACCEDE_TEST_PAIRS` sets the number of pairs, and `ACCEDE_TEST_SEED` the first seed.

use std::fmt;

use accede_proto::Xid;

use super::{Fixture, On, TestDatabase, random::Random, run, xid};
use crate::{Error, error::sql_state};

/// The number of transaction pairs in a normal test run.
const PAIRS: u64 = 300;
/// The number of transaction pairs for each generated schema.
const PER_SCHEMA: u64 = 25;
/// How many random transactions are tried in order to find one that does not fail.
const ATTEMPTS: u32 = 8;

/// The constraints that a database supports, and its syntax for them.
#[derive(Clone, Copy, Debug)]
struct Constraints {
    partial: bool,
    expressions: bool,
    /// Whether `EXCLUDE` constraints are supported.
    exclusion: bool,
    /// Whether foreign keys are added with ALTER TABLE rather than in CREATE TABLE.
    alters: bool,
    /// The prefix and suffix of an INSERT that skips duplicates.
    or_nothing: (&'static str, &'static str),
}

impl Constraints {
    fn of(database: On) -> Self {
        let or_nothing = match database {
            On::MariaDb => ("INSERT IGNORE", ""),
            On::Postgres | On::Sqlite => ("INSERT", " ON CONFLICT DO NOTHING"),
        };
        Self {
            partial: database != On::MariaDb,
            expressions: database == On::Postgres,
            exclusion: database == On::Postgres,
            alters: database != On::Sqlite,
            or_nothing,
        }
    }
}

/// The tables of a schema. Each exists twice: for branches and for plain SQL.
const TABLES: [&str; 2] = ["one", "two"];

/// Replaces `@` in SQL with the name prefix of one copy of a schema's tables: the copy for
/// branches, or the one for plain SQL. Each schema has its own prefixes, because table metadata is
/// cached for a while.
#[derive(Clone, Copy)]
struct Names(u64);

impl Names {
    fn live(self, text: &str) -> String {
        text.replace('@', &format!("live{}_", self.0))
    }

    fn plain(self, text: &str) -> String {
        text.replace('@', &format!("plain{}_", self.0))
    }
}

/// Generates the SQL script of a random schema.
fn schema(random: &mut Random, can: Constraints) -> String {
    let mut tables = String::new();
    let mut later = String::new();
    for (number, table) in TABLES.into_iter().enumerate() {
        let other = TABLES[1 - number];
        let mut columns = vec![
            "id INTEGER PRIMARY KEY".to_owned(),
            "u INT".to_owned(),
            "other INT".to_owned(),
            "own INT".to_owned(),
            "n INT".to_owned(),
        ];
        for (column, referenced) in [("other", other), ("own", table)] {
            let key = match random.below(4) {
                0 => continue,
                1 => format!(
                    "FOREIGN KEY ({column}) REFERENCES @{referenced} (id) ON DELETE CASCADE"
                ),
                _ => format!("FOREIGN KEY ({column}) REFERENCES @{referenced} (id)"),
            };
            // Remove ON DELETE CASCADE from half of the keys. Otherwise most DELETEs would be
            // refused for reaching other rows, and nothing would be deleted.
            let key = if random.once_in(2) {
                key.replace(" ON DELETE CASCADE", "")
            } else {
                key
            };
            if can.alters {
                later.push_str(&format!("ALTER TABLE @{table} ADD {key};\n"));
            } else {
                columns.push(key);
            }
        }
        match random.below(6) {
            0 if can.partial => later.push_str(&format!(
                "CREATE UNIQUE INDEX @{table}_part ON @{table} (u) WHERE n > 0;\n"
            )),
            1 if can.expressions => later.push_str(&format!(
                "CREATE UNIQUE INDEX @{table}_made ON @{table} ((u % 5));\n"
            )),
            2 if can.exclusion => columns.push("EXCLUDE (u WITH =) WHERE (n > 0)".to_owned()),
            3 => {}
            _ => columns.push("UNIQUE (u)".to_owned()),
        }
        tables.push_str(&format!(
            "CREATE TABLE @{table} ({});\n",
            columns.join(", ")
        ));
    }
    tables + &later
}

fn clear() -> String {
    let mut script = String::new();
    for table in TABLES {
        script.push_str(&format!("UPDATE @{table} SET other = NULL, own = NULL;\n"));
    }
    for table in TABLES {
        script.push_str(&format!("DELETE FROM @{table};\n"));
    }
    script
}

/// Generates SQL that inserts rows without references, and then links them.
fn fill(random: &mut Random) -> String {
    let mut script = String::new();
    for table in TABLES {
        for id in 1..=3 {
            script.push_str(&format!(
                "INSERT INTO @{table} VALUES ({id}, {id}, NULL, NULL, 1);\n"
            ));
        }
    }
    for table in TABLES {
        for id in 1..=3 {
            let (other, own) = (1 + random.below(3), 1 + random.below(3));
            let columns = match random.below(4) {
                0 => format!("other = {other}"),
                1 => format!("own = {own}"),
                2 => format!("other = {other}, own = {own}"),
                _ => continue,
            };
            script.push_str(&format!("UPDATE @{table} SET {columns} WHERE id = {id};\n"));
        }
    }
    script
}

/// Generates a statement that selects its rows by key.
fn statement(random: &mut Random, can: Constraints) -> String {
    let table = random.pick(&TABLES);
    let id = 1 + random.below(5);
    let number = |random: &mut Random| match random.below(6) {
        0 => "NULL".to_owned(),
        number => number.to_string(),
    };
    match random.below(8) {
        0 | 1 => {
            let values = [
                number(random),
                number(random),
                number(random),
                number(random),
            ];
            let (begin, end) = if random.once_in(2) {
                can.or_nothing
            } else {
                ("INSERT", "")
            };
            format!(
                "{begin} INTO @{table} VALUES ({id}, {}){end}",
                values.join(", ")
            )
        }
        2 | 3 => format!("DELETE FROM @{table} WHERE id = {id}"),
        4 => format!(
            "UPDATE @{table} SET id = {} WHERE id = {id}",
            1 + random.below(5)
        ),
        5 => {
            let change = random.pick(&["n = 1 - n", "u = u + 1", "own = other, other = own"]);
            format!("UPDATE @{table} SET {change} WHERE id = {id}")
        }
        _ => {
            let column = random.pick(&["u", "other", "own"]);
            format!(
                "UPDATE @{table} SET {column} = {} WHERE id = {id}",
                number(random)
            )
        }
    }
}

fn transaction(random: &mut Random, can: Constraints) -> Vec<String> {
    (0..1 + random.below(4))
        .map(|_| statement(random, can))
        .collect()
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is a number"))
    })
}

/// The number of transaction pairs with each outcome.
#[derive(Debug, Default)]
struct Counts {
    waited: u64,
    independent: u64,
    failed: u64,
}

/// Runs statements in one local transaction and commits it. Returns each statement's row count.
async fn run_all<DB: TestDatabase>(
    f: &Fixture<DB>,
    xid: Option<Xid>,
    statements: &[String],
) -> Result<Vec<u64>, sqlx::Error> {
    let mut tx = match xid {
        Some(xid) => f.pool.begin_in(xid).await?,
        None => f.pool.begin_plain().await?,
    };
    let mut counts = Vec::new();
    for sql in statements {
        counts.push(run(&mut tx, sql).await?);
    }
    tx.commit().await?;
    Ok(counts)
}

pub(super) async fn random_transaction_pairs_match_serial_execution<DB: TestDatabase>() {
    let (mut url, _folder) = DB::create().await;
    if DB::ON == On::MariaDb {
        // Avoid cache evictions: closing a statement just before preparing the next one stalls for
        // 40 ms.
        url += "?statement-cache-capacity=10000";
    }
    let f = &Fixture::<DB>::at(url, "", |builder| builder).await;
    let can = Constraints::of(DB::ON);
    let (pairs, first) = (
        setting("ACCEDE_TEST_PAIRS", PAIRS),
        setting("ACCEDE_TEST_SEED", 1),
    );
    let mut counts = Counts::default();
    let mut number = 0;
    for seed in first..first + pairs.div_ceil(PER_SCHEMA) {
        let mut random = Random::new(seed);
        let schema = schema(&mut random, can);
        let names = Names(seed);
        f.execute(&names.live(&schema)).await;
        f.execute(&names.plain(&schema)).await;
        for _ in 0..PER_SCHEMA {
            number += 2;
            let xids = [xid(number - 1), xid(number)];
            let mut pair = Pair::new(f, names, &mut random, xids).await;
            let played = match pair.play(&mut random, &mut counts).await {
                Ok(changed) => pair.compare(changed).await,
                Err(problem) => Err(problem),
            };
            if let Err(problem) = played {
                panic!(
                    "repeat with ACCEDE_TEST_SEED={seed} ACCEDE_TEST_PAIRS=1\n{schema}\n{pair}\n\
                     {problem}"
                );
            }
        }
    }
    println!("{counts:?}");
    assert!(
        counts.waited > 0 && counts.independent > counts.failed,
        "{counts:?}"
    );
}

/// The result of running a transaction, possibly while the other one is undecided.
enum RunOutcome {
    /// The transaction ran; holds each statement's row count.
    Ran(Vec<u64>),
    /// The transaction was refused because the other transaction holds a row lock.
    Blocked,
    /// The database or the agent rejected a statement.
    Failed,
}

fn outcome(result: Result<Vec<u64>, sqlx::Error>) -> Result<RunOutcome, String> {
    match result {
        Ok(counts) => Ok(RunOutcome::Ran(counts)),
        Err(error) => match Error::from_sqlx(&error) {
            Some(Error::Refused(_)) => Ok(RunOutcome::Blocked),
            Some(Error::Table { .. } | Error::Statement { .. } | Error::Row { .. }) => {
                Ok(RunOutcome::Failed)
            }
            // It replaces a constraint's error if an undo was too recent to tell which came first.
            Some(Error::StaleRead { .. }) => Ok(RunOutcome::Failed),
            None if sql_state(&error).is_some() => Ok(RunOutcome::Failed),
            _ => Err(format!("{error}")),
        },
    }
}

/// Two transactions and their planned outcomes.
struct Pair<'a, DB: TestDatabase> {
    f: &'a Fixture<DB>,
    names: Names,
    xids: [Xid; 2],
    /// The SQL that created the initial rows.
    start: String,
    /// The statements of each transaction, once they are chosen.
    texts: [Vec<String>; 2],
    /// Whether each transaction finally commits.
    commits: [bool; 2],
}

impl<DB: TestDatabase> fmt::Display for Pair<'_, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.start)?;
        for (texts, commits) in self.texts.iter().zip(self.commits) {
            let end = if commits { "commits" } else { "rolls back" };
            writeln!(f, "-- one {end}\n{}", texts.join("\n"))?;
        }
        Ok(())
    }
}

impl<'a, DB: TestDatabase> Pair<'a, DB> {
    async fn new(f: &'a Fixture<DB>, names: Names, random: &mut Random, xids: [Xid; 2]) -> Self {
        let start = clear() + &fill(random);
        f.execute(&names.live(&start)).await;
        f.execute(&names.plain(&start)).await;
        Self {
            f,
            names,
            xids,
            start,
            texts: [Vec::new(), Vec::new()],
            commits: [random.once_in(3), random.once_in(2)],
        }
    }

    /// Runs one of the two transactions as a branch.
    async fn run(&self, which: usize) -> Result<RunOutcome, String> {
        let texts = self.texts[which].iter().map(|sql| self.names.live(sql));
        let texts: Vec<String> = texts.collect();
        let result = run_all(self.f, Some(self.xids[which]), &texts).await;
        if result.is_err() {
            self.f.registrar.end(self.xids[which]);
        }
        outcome(result)
    }

    /// Generates random transactions until one runs or is blocked by a row lock. Most violate a
    /// constraint on their own, and a failed one leaves nothing behind.
    async fn choose(&mut self, which: usize, random: &mut Random) -> Result<RunOutcome, String> {
        for _ in 0..ATTEMPTS {
            self.texts[which] = transaction(random, Constraints::of(DB::ON));
            match self.run(which).await? {
                RunOutcome::Failed => {}
                outcome => return Ok(outcome),
            }
        }
        Ok(RunOutcome::Failed)
    }

    async fn end(&self, which: usize) -> Result<(), String> {
        let (registrar, xid) = (&self.f.registrar, self.xids[which]);
        // A transaction without changes has registered no branch.
        if !self.commits[which] && !registrar.done_branches(xid).is_empty() {
            let undone = self.f.roll_back(xid, 1).await;
            undone.map_err(|error| format!("{xid} is not undone: {error:?}"))?;
        }
        registrar.end(xid);
        Ok(())
    }

    /// Runs and ends both transactions. Returns the second one's row counts, if it succeeded.
    async fn play(
        &mut self,
        random: &mut Random,
        counts: &mut Counts,
    ) -> Result<Option<Vec<u64>>, String> {
        if !matches!(self.choose(0, random).await?, RunOutcome::Ran(_)) {
            self.texts[0].clear();
        }
        let changed = match self.choose(1, random).await? {
            RunOutcome::Ran(changed) => {
                counts.independent += 1;
                // Independent transactions can end in any order.
                let order = if random.once_in(2) { [0, 1] } else { [1, 0] };
                for which in order {
                    self.end(which).await?;
                }
                Some(changed)
            }
            RunOutcome::Blocked => {
                counts.waited += 1;
                self.end(0).await?;
                let again = self.run(1).await?;
                self.end(1).await?;
                match again {
                    RunOutcome::Ran(changed) => Some(changed),
                    RunOutcome::Failed => None,
                    RunOutcome::Blocked => {
                        return Err("the second is blocked after the first has ended".to_owned());
                    }
                }
            }
            RunOutcome::Failed => {
                counts.failed += 1;
                self.end(0).await?;
                None
            }
        };
        Ok(changed)
    }

    /// Runs the committed transactions serially as plain SQL, and compares the tables.
    async fn compare(&self, changed: Option<Vec<u64>>) -> Result<(), String> {
        for (which, texts) in self.texts.iter().enumerate() {
            if !self.commits[which] || which == 1 && changed.is_none() {
                continue;
            }
            let texts: Vec<String> = texts.iter().map(|sql| self.names.plain(sql)).collect();
            let plain = run_all(self.f, None, &texts).await;
            let plain = plain.map_err(|error| format!("{which} runs only in a branch: {error}"))?;
            if which == 1 && changed.as_ref() != Some(&plain) {
                return Err(format!(
                    "the second changed {changed:?} rows, not {plain:?}"
                ));
            }
        }
        for table in TABLES.map(|table| format!("@{table}")) {
            let live = self.f.dump(&self.names.live(&table)).await;
            let plain = self.f.dump(&self.names.plain(&table)).await;
            if live != plain {
                return Err(format!("{table} holds {live:?}\nin place of  {plain:?}"));
            }
        }
        Ok(())
    }
}
