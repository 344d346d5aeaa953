//! The randomized test of AT's undo: every statement that a branch accepts is undone byte for byte.
//!
//! Generates schemas, rows and statements from a seed, and runs them both as branches and as plain
//! SQL in a shadow copy. It then commits or rolls back each global transaction and compares the
//! tables byte for byte.
//!
//! `ACCEDE_TEST_STATEMENTS` sets the number of statements to run, `ACCEDE_TEST_SEED` the first
//! seed, and `ACCEDE_TEST_PROOF` the directory for the result.

pub(crate) mod statements;

use std::{collections::BTreeMap, fmt::Write as _};

use accede_proto::Xid;

use super::{
    Fixture, TestDatabase, random::Random, registrar::TestRegistrar, roll_back_as_agents_do, xid,
};
use crate::{
    Error,
    engine::{
        AtPool, AtTransaction,
        dialect::Driver as _,
        phase_two::{
            finish::{BranchKey, PhaseTwo, UndoPolicy},
            ledger,
        },
    },
};

/// The number of statements in a normal test run.
const STATEMENTS: u64 = 400;
/// The number of global transactions for each generated schema.
const TRANSACTIONS: usize = 8;

/// A generated statement, with the name of its kind for the statistics.
pub(crate) struct Statement {
    pub(crate) shape: &'static str,
    pub(crate) sql: String,
    /// The values of the statement's two parameters, if it has any.
    pub(crate) parameters: Option<(Option<&'static str>, i32)>,
    /// Whether the statement reports the last id that it generated.
    pub(crate) numbers: bool,
}

/// The name in the statistics for statements that begin and end transactions.
pub(crate) const CONTROL: &str = "control";

impl Statement {
    pub(crate) fn new(shape: &'static str, sql: String) -> Self {
        Self {
            shape,
            sql,
            parameters: None,
            numbers: true,
        }
    }
}

/// A statement's result: its counts and its rows, whose order is irrelevant.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Effect<V> {
    pub(crate) affected: u64,
    /// The last generated id, if the database reports it.
    pub(crate) inserted: i64,
    pub(crate) rows: Vec<Vec<V>>,
}

/// A statement's result or error.
pub(crate) type StatementResult<V> = Result<Effect<V>, sqlx::Error>;

/// What has just happened in a global transaction.
pub(crate) enum Event<'a, V> {
    /// A branch has begun that will run these statements.
    Began(&'a [Statement]),
    Ran {
        statement: &'a Statement,
        in_branch: &'a StatementResult<V>,
        /// `None` if the branch has refused the statement.
        in_shadow: Option<&'a StatementResult<V>>,
    },
    BranchEnded {
        committed: bool,
    },
    Decided {
        committed: bool,
    },
}

/// Two copies of a random schema: the live copy is changed through branches, and the shadow copy,
/// which gives the expected results, by plain SQL.
pub(crate) trait World: Sized {
    type Database: TestDatabase;
    /// A column value in a result row.
    type Value: std::fmt::Debug + Eq;

    /// Generates a schema and creates both copies with the same rows.
    async fn new(fixture: &Fixture<Self::Database>, random: &mut Random) -> Self;

    /// The SQL that created the schema.
    fn schema(&self) -> &str;
    fn pool(&self) -> &AtPool<Self::Database>;
    fn registrar(&self) -> &TestRegistrar;

    /// Generates the statements of a branch.
    fn choose(&self, random: &mut Random) -> Vec<Statement>;

    async fn run(
        tx: &mut AtTransaction<Self::Database>,
        statement: &Statement,
    ) -> StatementResult<Self::Value>;
    async fn run_in_shadow(&mut self, statement: &Statement) -> StatementResult<Self::Value>;

    /// Repeats an event in a further copy, if there is one. The error says how that copy differs.
    async fn follow(&mut self, _: Event<'_, Self::Value>) -> Result<(), String> {
        Ok(())
    }

    /// Whether a statement's results in a branch and as plain SQL are equivalent although they
    /// differ.
    fn is_alike(_: &str, _here: &Effect<Self::Value>, _there: &Effect<Self::Value>) -> bool {
        false
    }

    /// Whether it is acceptable that the statement failed both in a branch and as plain SQL, or in
    /// only one of them because of behavior that SQL leaves unspecified.
    fn may_fail(here: &StatementResult<Self::Value>, there: &StatementResult<Self::Value>) -> bool;

    /// Whether a branch's commit failed with a constraint violation that plain SQL would report
    /// only when its whole transaction commits.
    fn is_found_late(_: &sqlx::Error) -> bool {
        false
    }

    /// Each table's name, and its rows in the copy that branches change and in the copy that plain
    /// SQL changes.
    async fn tables(&mut self) -> Vec<(String, [Vec<String>; 2])>;

    /// Removes the differences that a rollback leaves by design between the copy that branches
    /// change and the copy that plain SQL changes.
    async fn align(&mut self) {}

    async fn close(self);
}

/// Statistics of a run.
#[derive(Default)]
struct Counts {
    ran: u64,
    refused: u64,
    /// The number of statements that the database rejected both in a branch and as plain SQL.
    failed: u64,
    shapes: BTreeMap<&'static str, [u64; 3]>,
    committed: u64,
    rolled_back: u64,
    left_undo_rows: u64,
    left_locks: u64,
    mismatches: Vec<String>,
}

/// How one statement ended.
enum End {
    Ran,
    Refused,
    Failed,
}

pub(crate) fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is a number"))
    })
}

/// Generates statements that fill the tables with a few rows.
pub(crate) fn fill<T>(tables: &[T], fill: impl FnMut(&T) -> String) -> Vec<String> {
    tables.iter().cycle().take(8).map(fill).collect()
}

/// Runs the randomized undo test on one database. `name` is the base name of the result files.
pub(crate) async fn prove<W: World>(setup: &str, name: &str) {
    let fixture = Fixture::new(setup).await;
    let wanted = setting("ACCEDE_TEST_STATEMENTS", STATEMENTS);
    let first = setting("ACCEDE_TEST_SEED", 1);
    let mut counts = Counts::default();
    for seed in first.. {
        round::<W>(&fixture, seed, &mut counts).await;
        if !counts.mismatches.is_empty() || counts.left_locks + counts.left_undo_rows > 0 {
            report(&counts, name);
            panic!(
                "repeat with ACCEDE_TEST_SEED={seed} ACCEDE_TEST_STATEMENTS=1 cargo test \
                 -p accede-rm-agent --lib {}\n{}\n{} undo rows and {} locks are left",
                std::thread::current().name().unwrap_or("proof::"),
                counts.mismatches.join("\n\n"),
                counts.left_undo_rows,
                counts.left_locks
            );
        }
        if counts.ran >= wanted {
            break;
        }
        let made = counts.ran + counts.refused + counts.failed;
        assert!(
            made < 100 || counts.ran * 2 > made,
            "of {made} statements only {} ran: this proves nothing",
            counts.ran
        );
    }
    report(&counts, name);
}

/// Generates one schema and runs its transactions.
async fn round<W: World>(fixture: &Fixture<W::Database>, seed: u64, counts: &mut Counts) {
    let mut random = Random::new(seed);
    let mut world = W::new(fixture, &mut random).await;
    for number in 0..TRANSACTIONS {
        let branches: Vec<Vec<Statement>> = (0..1 + random.below(2))
            .map(|_| world.choose(&mut random))
            .collect();
        let commit = random.once_in(3);
        let before = counts.mismatches.len();
        let xid = xid(1 + number as u64);
        transaction(&mut world, xid, &branches, commit, counts).await;
        if counts.mismatches.len() > before {
            counts.mismatches.push(world.schema().to_owned());
            break;
        }
    }
    world.close().await;
}

/// Runs a global transaction with these branches, and commits it or rolls it back.
async fn transaction<W: World>(
    world: &mut W,
    xid: Xid,
    branches: &[Vec<Statement>],
    mut commit: bool,
    counts: &mut Counts,
) {
    let control = |sql: &str| Statement::new(CONTROL, sql.to_owned());
    let begun = world.run_in_shadow(&control("BEGIN")).await;
    begun.expect("begins");
    for statements in branches {
        let began = world.follow(Event::Began(statements)).await;
        counts.mismatches.extend(began.err());
        let ended = branch(world, xid, statements, counts).await;
        let committed = ended.is_ok();
        if let Err(mismatch) = world.follow(Event::BranchEnded { committed }).await {
            let texts = texts(branches);
            counts.mismatches.push(format!("{mismatch}\n{texts}"));
        }
        if let Err(reason) = ended {
            counts.mismatches.extend(reason);
            commit = false;
            break;
        }
    }
    let end = if commit { "COMMIT" } else { "ROLLBACK" };
    world.run_in_shadow(&control(end)).await.expect("ends");
    finish(world, xid, commit, counts).await;
    let decided = world.follow(Event::Decided { committed: commit }).await;
    counts.mismatches.extend(decided.err());
    for (table, [live, shadow]) in world.tables().await {
        if live != shadow {
            counts.mismatches.push(format!(
                "after {end} {table} differs\n{}\nthere are\n{}\nmissing are\n{}",
                texts(branches),
                missing_in(&shadow, &live),
                missing_in(&live, &shadow)
            ));
        }
    }
    world.align().await;
}

/// Runs statements both in a branch and, for comparison, as plain SQL on a copy of the tables. An
/// error ends the global transaction, and describes how the two runs differed, if they did.
async fn branch<W: World>(
    world: &mut W,
    xid: Xid,
    statements: &[Statement],
    counts: &mut Counts,
) -> Result<(), Option<String>> {
    let mut tx = world.pool().begin_in(xid).await.expect("begins");
    let mut open = false;
    for statement in statements {
        match statement.shape {
            "SAVEPOINT" => open = true,
            "RELEASE" => open = false,
            _ => {}
        }
        let shape = counts.shapes.entry(statement.shape).or_default();
        match run_both(world, &mut tx, statement).await {
            Ok(End::Ran) => {
                shape[0] += 1;
                counts.ran += 1;
            }
            Ok(End::Refused) => {
                shape[1] += 1;
                counts.refused += 1;
            }
            Ok(End::Failed) => {
                shape[2] += 1;
                counts.failed += 1;
                // Recover from the failed statement by rolling back to the savepoint, both in the
                // branch and in the plain transaction.
                let back = Statement::new("ROLLBACK TO", "ROLLBACK TO one".to_owned());
                if open && run_both(world, &mut tx, &back).await.is_ok() {
                    continue;
                }
                tx.rollback().await.expect("rolls back");
                return Err(None);
            }
            Err(mismatch) => {
                tx.rollback().await.expect("rolls back");
                return Err(Some(format!("{mismatch}\n{}", texts_of(statements))));
            }
        }
    }
    match tx.commit().await {
        Ok(()) => Ok(()),
        Err(error) if W::is_found_late(&error) => Err(None),
        Err(error) => Err(Some(format!("commit: {error}\n{}", texts_of(statements)))),
    }
}

/// Runs a statement in the branch and, for comparison, as plain SQL on a copy of the tables. The
/// error describes how the results differ.
async fn run_both<W: World>(
    world: &mut W,
    tx: &mut AtTransaction<W::Database>,
    statement: &Statement,
) -> Result<End, String> {
    let sql = &statement.sql;
    let here = W::run(tx, statement).await;
    let own = here.as_ref().err().and_then(Error::from_sqlx);
    let there = match own {
        Some(Error::Statement { .. } | Error::Table { .. }) => None,
        _ => Some(world.run_in_shadow(statement).await),
    };
    let ran = Event::Ran {
        statement,
        in_branch: &here,
        in_shadow: there.as_ref(),
    };
    world.follow(ran).await?;
    let Some(there) = there else {
        return Ok(End::Refused);
    };
    match (&here, &there) {
        (Ok(one), Ok(other)) if one == other || W::is_alike(sql, one, other) => Ok(End::Ran),
        (Ok(one), Ok(other)) => Err(format!("{sql}\ndid {one:?}\nshould do {other:?}")),
        _ if W::may_fail(&here, &there) => Ok(End::Failed),
        _ => Err(format!("{sql}\nended as {here:?}\nshould end as {there:?}")),
    }
}

/// Runs phase two, as the coordinator would after the decision.
async fn finish<W: World>(world: &mut W, xid: Xid, commit: bool, counts: &mut Counts) {
    let (pool, registrar) = (world.pool(), world.registrar());
    let mut branches = registrar.done_branches(xid);
    branches.sort_unstable();
    let keys = branches.into_iter().rev();
    let keys: Vec<BranchKey> = keys.map(|branch| BranchKey { xid, branch }).collect();
    if commit {
        counts.committed += 1;
        let deleted = ledger::delete_undo(pool, &keys, None).await;
        deleted.expect("undo records are deleted");
    } else {
        counts.rolled_back += 1;
        for &key in &keys {
            // Alternate between batched and single undos, which must give identical results.
            let undone = if counts.rolled_back.is_multiple_of(2) {
                roll_back_as_agents_do(pool, key, true).await
            } else {
                W::Database::roll_back(pool, key, true, UndoPolicy::Check).await
            };
            if let Err(error) = undone {
                counts.mismatches.push(format!("not undone: {error:?}"));
            }
        }
    }
    registrar.finish(xid);
    counts.left_locks += registrar.held_locks() as u64;
    registrar.release();
    let left = "SELECT COUNT(*) FROM undo_log WHERE log_status = 0";
    let left: i64 = super::numbers(pool.phase_two(), left).await.iter().sum();
    counts.left_undo_rows += left.cast_unsigned();
    let mut connection = pool.phase_two().acquire().await.expect("a connection");
    let emptied = W::Database::send(&mut connection, "DELETE FROM undo_log".to_owned()).await;
    emptied.map(drop).expect("emptied");
}

/// Prints the statistics, and writes them to text and JSON files if `ACCEDE_TEST_PROOF` is set.
fn report(counts: &Counts, database: &str) {
    let mut text = format!(
        "{} statements ran, {} were refused, {} failed in the database; {} transactions committed, {} rolled back\n",
        counts.ran, counts.refused, counts.failed, counts.committed, counts.rolled_back
    );
    for (shape, [ran, refused, failed]) in &counts.shapes {
        let _ = writeln!(
            text,
            "{ran:6} ran {refused:5} refused {failed:5} failed  {shape}"
        );
    }
    println!("{text}");
    let line = format!(
        "{{\"database\":\"{database}\",\"statements\":{},\"mismatches\":{},\"left_undo_rows\":{},\"left_locks\":{}}}\n",
        counts.ran,
        counts.mismatches.len(),
        counts.left_undo_rows,
        counts.left_locks
    );
    if let Some(folder) = std::env::var_os("ACCEDE_TEST_PROOF") {
        let folder = std::path::PathBuf::from(folder);
        std::fs::create_dir_all(&folder).expect("the folder is writable");
        for (ending, content) in [("json", line), ("txt", text)] {
            let written = std::fs::write(folder.join(format!("{database}.{ending}")), content);
            written.expect("the result is written");
        }
    }
}

fn texts(branches: &[Vec<Statement>]) -> String {
    let all: Vec<String> = branches.iter().map(|branch| texts_of(branch)).collect();
    all.join("\n-- next branch\n")
}

fn texts_of(statements: &[Statement]) -> String {
    let all: Vec<&str> = statements.iter().map(|s| s.sql.as_str()).collect();
    all.join(";\n")
}

/// The rows that are in `other` but not in `one`, truncated for display.
fn missing_in(one: &[String], other: &[String]) -> String {
    let rows = other.iter().filter(|row| !one.contains(row));
    let texts: Vec<String> = rows.map(|row| row.chars().take(600).collect()).collect();
    texts.join("\n")
}
