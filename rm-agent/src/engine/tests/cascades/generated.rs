//! A property test with random graphs of foreign keys, random branches, and plain writes before the
//! undo.
//!
//! `ACCEDE_TEST_SEED` sets the first seed, and `ACCEDE_TEST_STATEMENTS` the size of the run.

use std::{collections::BTreeSet, fmt::Write as _};

use super::super::{Fixture, TestDatabase, random::Random, xid};
use crate::{
    Error,
    engine::phase_two::finish::{PhaseTwoError, UndoPolicy},
    registrar::LockKey,
};

pub(crate) const TABLES: [&str; 4] = ["t0", "t1", "t2", "t3"];
const ROWS: usize = 6;
pub(crate) const BRANCHES: u64 = 12;

/// The seeds of one run.
pub(crate) fn seeds() -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let first = number("ACCEDE_TEST_SEED").unwrap_or(1);
    first..first + number("ACCEDE_TEST_STATEMENTS").unwrap_or(200) / (2 * BRANCHES)
}

/// Tables whose columns `a` and `b` each reference `id` or `code` of some table.
pub(crate) struct Graph {
    pub(crate) schema: String,
    /// Queries that count the rows with dangling references.
    orphans: Vec<String>,
}

impl Graph {
    pub(crate) fn new(random: &mut Random) -> Self {
        let (mut schema, mut orphans) = (String::new(), Vec::new());
        for (number, table) in TABLES.iter().enumerate() {
            let mut keys = String::new();
            for column in ["a", "b"] {
                let parent = TABLES[random.below(number + 1)];
                let target = random.pick(&["id", "id", "code"]);
                let actions = ["CASCADE", "CASCADE", "SET NULL", "NO ACTION"];
                let (on_delete, on_update) = (random.pick(&actions), random.pick(&actions));
                let _ = write!(
                    keys,
                    ", FOREIGN KEY ({column}) REFERENCES {parent} ({target}) \
                     ON DELETE {on_delete} ON UPDATE {on_update}"
                );
                orphans.push(format!(
                    "SELECT COUNT(*) FROM {table} c WHERE c.{column} IS NOT NULL \
                     AND NOT EXISTS (SELECT 1 FROM {parent} p WHERE p.{target} = c.{column})"
                ));
            }
            let _ = writeln!(
                schema,
                "CREATE TABLE {table} (id INTEGER PRIMARY KEY, code INTEGER NOT NULL UNIQUE, \
                 a INTEGER, b INTEGER, n INTEGER NOT NULL{keys});"
            );
            for id in 1..=ROWS {
                let _ = writeln!(
                    schema,
                    "INSERT INTO {table} VALUES ({id}, {id}, NULL, NULL, 0);"
                );
            }
            for id in 1..=ROWS {
                let (a, b) = (reference(random), reference(random));
                let _ = writeln!(
                    schema,
                    "UPDATE {table} SET a = {a}, b = {b} WHERE id = {id};"
                );
            }
        }
        Self { schema, orphans }
    }
}

fn reference(random: &mut Random) -> String {
    match random.below(ROWS + 3) {
        id @ 1..=ROWS => id.to_string(),
        _ => "NULL".to_owned(),
    }
}

fn statement(random: &mut Random) -> String {
    let table = random.pick(&TABLES);
    let (id, free) = (1 + random.below(ROWS + 1), ROWS + random.below(3));
    let (a, b) = (reference(random), reference(random));
    match random.below(9) {
        0 | 1 => format!("DELETE FROM {table} WHERE id = {id}"),
        2 => format!("DELETE FROM {table} WHERE code >= {id}"),
        3 => format!("UPDATE {table} SET id = {free} WHERE id = {id}"),
        4 => format!("UPDATE {table} SET code = code + 10 WHERE id <= {id}"),
        5 => format!("UPDATE {table} SET id = id, code = code, n = n + 1 WHERE id >= {id}"),
        6 => format!("UPDATE {table} SET a = {a} WHERE id = {id}"),
        _ => format!("INSERT INTO {table} VALUES ({free}, {free}, {a}, {b}, 0)"),
    }
}

/// A branch, and perhaps a plain write that happens before its undo.
#[derive(Debug)]
pub(crate) struct Case {
    number: u64,
    statements: Vec<String>,
    beside: Option<String>,
}

/// The table contents after a branch, and the row locks that it took.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    rows: Vec<Vec<String>>,
    locks: BTreeSet<LockKey>,
}

impl Case {
    /// Only the last third of the cases have a plain write, because it changes the tables
    /// permanently.
    pub(crate) fn new(number: u64, random: &mut Random) -> Self {
        Self {
            number,
            statements: (0..=random.below(3)).map(|_| statement(random)).collect(),
            beside: (3 * number > 2 * BRANCHES).then(|| statement(random)),
        }
    }

    /// Checks that the parser and the capture agree. The parser treats a row whose changed primary
    /// key cascades as deleted and inserted, so it also locks the unchanged unique values.
    pub(crate) fn compare(&self, parser: Option<Outcome>, capture: Option<Outcome>) {
        let moves = |sql: &String| sql.contains("SET id = ") && !sql.contains("SET id = id");
        match (parser, capture) {
            (Some(parser), Some(capture)) if self.statements.iter().any(moves) => {
                assert_eq!(parser.rows, capture.rows, "{self:#?}");
                assert!(parser.locks.is_superset(&capture.locks), "{self:#?}");
            }
            (parser, capture) => assert_eq!(parser, capture, "{self:#?}"),
        }
    }

    /// Runs `first` and the branch, and undoes it. `None` if the database rejected the branch.
    pub(crate) async fn run<DB: TestDatabase>(
        &self,
        f: &Fixture<DB>,
        graph: &Graph,
        first: &[&str],
    ) -> Option<Outcome> {
        let (xid, story) = (xid(self.number), format!("{}{self:#?}", graph.schema));
        let before = f.dumps(&TABLES).await;
        let statements = self.statements.iter().map(String::as_str);
        let statements: Vec<&str> = first.iter().copied().chain(statements).collect();
        if let Err(error) = f.branch(xid, &statements).await {
            assert!(Error::from_sqlx(&error).is_none(), "{story}: {error}");
            return None;
        }
        let rows = f.dumps(&TABLES).await;
        if f.registrar.done_branches(xid).is_empty() {
            assert_eq!(rows, before, "{story}");
            return None;
        }
        let locks = f.registrar.last().expect("it registered").row_locks;
        let mut disturbed = false;
        if let Some(sql) = &self.beside {
            disturbed = f.run_plain(sql).await.is_ok_and(|rows| rows > 0);
        }
        let found = f.dumps(&TABLES).await;
        match f.roll_back(xid, 1).await {
            Ok(()) if disturbed => {}
            Ok(()) => assert_eq!(f.dumps(&TABLES).await, before, "{story}"),
            Err(PhaseTwoError::Stuck { .. }) if disturbed => {
                assert_eq!(f.dumps(&TABLES).await, found, "{story}");
                let accepted = f.roll_back_by(xid, 1, UndoPolicy::AcceptCurrent).await;
                accepted.expect("accepted");
            }
            Err(error) => panic!("{story}: {error:?}"),
        }
        for sql in &graph.orphans {
            assert_eq!(f.number(sql).await, 0, "{story}: {sql}");
        }
        f.registrar.release();
        let locks = locks.into_iter().collect();
        Some(Outcome { rows, locks })
    }
}

pub(crate) async fn generated_cascades_are_undone<DB: TestDatabase>() {
    let mut undone = 0;
    for seed in seeds() {
        let mut random = Random::new(seed);
        let graph = Graph::new(&mut random);
        let f = Fixture::<DB>::new(&graph.schema).await.with_batch_undo();
        for number in 1..=BRANCHES {
            let case = Case::new(number, &mut random);
            undone += u64::from(case.run(&f, &graph, &[]).await.is_some());
        }
    }
    let all = BRANCHES * (seeds().end - seeds().start);
    assert!(4 * undone > all, "only {undone} of {all} branches ran");
}
