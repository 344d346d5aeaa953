//! Generators for the randomized test of AT's undo on SQLite.

mod kinds;
mod schema;
mod statements;
mod world;

use crate::engine::tests::{proof::prove, random};

#[tokio::test]
async fn accepted_random_statements_are_undone_exactly() {
    prove::<world::Files>("", "sqlite").await;
}
