//! Tests instances of the real log on a simulated database, in simulated time. A seed determines
//! the whole run.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

#[expect(dead_code, reason = "the Raft simulation uses the rest")]
mod list;

mod store {
    mod chaos;
    mod database;
    mod failovers;
    mod leading;
    mod ledger;
    mod machine;
    mod moving;
    mod refusals;
    mod statements;
    mod world;
}
