//! Tests AT against real SQLite files.

mod captures;
mod crashes;
mod expressions;
mod fence;
mod migrations;
mod missed;
mod phase_one;
mod proof;
mod refusals;
mod required;
mod shapes;

use super::{AtPool, phase_two};
use crate::engine::{
    phase_two::finish::{BranchKey, PhaseTwoError, UndoPolicy},
    tests::{self as suite, TestDatabase, inside, registrar, sqlite::folder, xid},
};

type Fixture = suite::Fixture<sqlx::Sqlite>;

async fn dump(pool: &sqlx::SqlitePool, table: &str) -> Vec<String> {
    sqlx::Sqlite::dump(pool, table).await
}
