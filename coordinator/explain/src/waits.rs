//! Describes the sessions that wait for each other in a database.

use accede_proto::{
    v1::DatabaseSession,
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
