//! Replays the table of events that the library shares with the proxy.

use std::error::Error as StdError;

use accede_link::context::part::Part;
use sqlx::error::{DatabaseError, ErrorKind};

use super::*;

const TABLE: &str = include_str!("../../../../../shared/writes/src/lost_writes.txt");

#[derive(Debug, thiserror::Error)]
#[error("duplicate key")]
struct Duplicate;

impl DatabaseError for Duplicate {
    fn message(&self) -> &str {
        "duplicate key"
    }

    fn as_error(&self) -> &(dyn StdError + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn StdError + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> Box<dyn StdError + Send + Sync + 'static> {
        self
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::UniqueViolation
    }
}

fn error(failure: &str) -> sqlx::Error {
    let name = "a".to_owned();
    match failure {
        "fails" => sqlx::Error::Protocol(name),
        "duplicate" => Duplicate.into(),
        "conflict" => Error::TableChanged { table: name }.into(),
        "aborted" => Error::Broken { reason: name }.into(),
        "disconnect" | "unknown" => std::io::Error::other(name).into(),
        _ => panic!("unknown failure {failure}"),
    }
}

/// Reports an event as a local transaction does.
fn apply(writes: &Writes, event: &str) {
    let start = |may_write| writes.clone().statement(may_write).expect("it is in time");
    let name = "a".to_owned();
    match event {
        "insert" | "update" | "miss" => {
            let mut running = start(true);
            writes.note_write(event != "miss");
            running.end(None);
        }
        "skip" => start(true).end(None),
        "savepoint" => writes.note_savepoint(&SavepointCommand::Set(name)),
        "release" => writes.note_savepoint(&SavepointCommand::Release(name)),
        "undo" => writes.note_savepoint(&SavepointCommand::RollBackTo(name)),
        "commit" => writes.commit().end_commit(None),
        "rollback" => {}
        "commit-aborted" if writes.update(|state| state.work.is_none()) => {
            // After a conflict, the commit fails with that conflict again.
            writes.commit().end_commit(Some(&error("conflict")));
        }
        _ => match event.split_once('-').unwrap_or(("write", event)) {
            ("commit", failure) => writes.commit().end_commit(Some(&error(failure))),
            (statement, failure) => start(statement == "write").end(Some(&error(failure))),
        },
    }
}

/// Runs one local transaction in a branch, and returns the verdict on its function.
async fn verdict(run: impl FnOnce(&Writes)) -> &'static str {
    let part = Part::open(Xid::from_u64(1).expect("an id").into());
    let branch = async { run(&Writes::of_transaction(Kind::of_task())) };
    context::scope(Some(part.context()), branch).await;
    match part.close().refusal() {
        None => "none",
        Some(why) if why.contains("was not retried") => "conflict",
        Some(why) if why.contains("and not repeated") => "deliberate, repeatable",
        Some(why) if why.contains("rolled back or dropped") => "deliberate",
        Some(why) if why.contains("failed") => "suspected",
        Some(why) => panic!("unknown refusal: {why}"),
    }
}

#[tokio::test]
async fn lost_writes_get_the_verdicts_of_the_shared_table() {
    let is_case = |line: &&str| !line.is_empty() && !line.starts_with('#');
    for line in TABLE.lines().filter(is_case) {
        let columns: Vec<_> = line.split('|').map(str::trim).collect();
        let events = columns[0].split(' ');
        let found = verdict(|writes| events.for_each(|event| apply(writes, event))).await;
        assert_eq!(found, columns[2], "{}", columns[0]);
    }
}

#[tokio::test]
async fn duplicate_after_the_rows_of_the_first_write_is_no_lost_write() {
    let found = verdict(|writes| {
        let mut running = writes.clone().statement(true).expect("it is in time");
        running.end(None);
        running.end(Some(&error("duplicate")));
    });
    assert_eq!(found.await, "none");
}
