//! Describes the sessions that wait for each other in a database.

use accede_proto::{
    v1::{DatabaseSession, DatabaseWait, DatabaseWaits},
    waits::{QUEUED, SEARCHING, is_at_coordinator},
};

use crate::{text, words};

/// Names a waiter or a blocker: its global transaction, or else what identifies it in its database.
pub fn session(session: &DatabaseSession) -> String {
    let name = match (session.xid, session.pid) {
        (0, 0) if session.state == QUEUED => return "an ordinary write".to_owned(),
        (0, 0) if session.state == SEARCHING => return "an ordinary statement".to_owned(),
        (xid, 0) if is_at_coordinator(&session.state) => {
            return format!("transaction {}", words::xid(xid));
        }
        (0, 0) => format!("the prepared transaction {:?}", session.application),
        (0, pid) => format!("plain session {pid}"),
        (xid, 0) => return format!("transaction {} (prepared)", words::xid(xid)),
        (xid, pid) => return format!("transaction {} (session {pid})", words::xid(xid)),
    };
    let known = |before: &str, fact: &str| (!fact.is_empty()).then(|| format!("{before}{fact}"));
    let age = || format!("began {} ago", text::duration(session.age_ms));
    let facts = [
        known("role ", &session.role),
        known("application ", &session.application).filter(|_| session.pid != 0),
        known("from ", &session.address),
        known("", &session.state),
        (session.age_ms > 0).then(age),
    ];
    match Vec::from_iter(facts.into_iter().flatten()).join(", ") {
        facts if facts.is_empty() => name,
        facts => format!("{name} ({facts})"),
    }
}

/// Names whom a wait is behind.
pub fn blocker(wait: &DatabaseWait) -> String {
    let pool = || "the transactions that use the pool".to_owned();
    wait.blocker.as_ref().map_or_else(pool, session)
}

/// Puts the rows' keys into the descriptions of the waits. The coordinator cannot read those.
pub fn name_rows(all: &mut DatabaseWaits, name_row: fn(&[u8]) -> String) {
    for wait in all.waits.iter_mut().filter(|wait| !wait.row.is_empty()) {
        if let Some(waiter) = &mut wait.waiter {
            let (row, length) = (name_row(&wait.row), wait.queue_length);
            waiter.lock = format!("its turn at the row {row}, in a queue of {length}");
        }
    }
}
