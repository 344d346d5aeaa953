//! Replays the table of events that the proxy shares with the library.

use super::*;

const TABLE: &str = include_str!("../../../../shared/writes/src/lost_writes.txt");

/// Reports an event as a session does.
fn apply(writes: &mut Writes, event: &str) -> Option<Loss> {
    let xid = Xid::from_u64(1).expect("an id");
    // On MySQL, these statements can follow a failure.
    let goes_on = !["read-fails", "undo", "rollback", "commit-aborted"].contains(&event);
    if let Some(loss) = goes_on.then(|| writes.go_on()).flatten() {
        return Some(loss);
    }
    let mut write = |tag: &[u8]| {
        writes.expect_target(1);
        writes.note_tag(xid, tag, true);
    };
    match event {
        "insert" => write(b"INSERT 0 1\0"),
        "update" => write(b"UPDATE 1\0"),
        "miss" => write(b"UPDATE 0\0"),
        "skip" => write(b"INSERT 0 0\0"),
        "savepoint" => writes.note_tag(xid, b"SAVEPOINT\0", false),
        "release" => writes.note_tag(xid, b"RELEASE\0", false),
        "undo" => writes.note_recovery(),
        "commit" => {}
        "rollback" => return writes.end(),
        "commit-aborted" => return writes.commit_aborted(),
        _ => {
            let (statement, failure) = event.split_once('-').unwrap_or(("write", event));
            let error = match failure {
                "fails" => ErrorResponse::new("22012", event),
                "duplicate" => ErrorResponse::new(codes::UNIQUE_VIOLATION, event),
                "conflict" => ErrorResponse::new(codes::DEADLOCK_DETECTED, event),
                "disconnect" | "unknown" => ErrorResponse::fatal(codes::CONNECTION_FAILURE, event),
                _ => panic!("unknown event {event}"),
            };
            if statement == "commit" {
                writes.note_commit();
            }
            return writes.fail(
                Failed::on_postgres(xid, &error, statement == "write"),
                false,
            );
        }
    }
    None
}

fn verdict(loss: Option<Loss>) -> &'static str {
    match loss.map(|loss| loss.repeat) {
        None => "none",
        Some(None) => "lost",
        Some(Some(Repeat::Writes(_))) => "repeatable",
        Some(Some(Repeat::Attempt(_))) => "conflict",
    }
}

#[test]
fn lost_writes_get_the_verdicts_of_the_shared_table() {
    let is_case = |line: &&str| !line.is_empty() && !line.starts_with('#');
    for line in TABLE.lines().filter(is_case) {
        let columns: Vec<_> = line.split('|').map(str::trim).collect();
        let mut writes = Writes::default();
        writes.note_statement(b"UPDATE stock SET count = 1");
        let mut events = columns[0].split(' ');
        let loss = events.find_map(|event| apply(&mut writes, event));
        assert_eq!(verdict(loss), columns[1], "{}", columns[0]);
    }
}

#[test]
fn errors_in_an_aborted_transaction_do_not_change_its_verdict() {
    let xid = Xid::from_u64(1).expect("an id");
    let aborted = ErrorResponse::new("25P02", "current transaction is aborted");
    for events in ["duplicate", "insert conflict"] {
        let mut writes = Writes::default();
        for event in events.split(' ') {
            assert_eq!(apply(&mut writes, event), None);
        }
        let failed = Failed::on_postgres(xid, &aborted, true);
        assert_eq!(writes.fail(failed, true), None, "{events}");
    }
}

#[test]
fn write_that_shows_only_after_a_failure_is_judged_with_it() {
    for (failure, expected) in [("read-fails", "lost"), ("read-conflict", "none")] {
        let mut writes = Writes::default();
        assert_eq!(apply(&mut writes, failure), None);
        writes.note_tag(Xid::from_u64(1).expect("an id"), b"ROLLBACK\0", true);
        assert_eq!(verdict(writes.end()), expected, "{failure}");
    }
}
