//! Tests AT against a real MariaDB server.

mod aggregates;
mod ansi_quotes;
mod batches;
mod blocked;
mod catalog;
mod commits;
mod dependent_rows;
mod escrow;
mod fence;
mod functions;
mod galera;
mod given_keys;
mod idioms;
mod locking;
mod migrations;
mod missed;
mod narrow;
mod outages;
mod phase_one;
mod proof;
mod refusals;
mod renewal;
mod round_trips;
mod savepoints;
mod sessions;
mod settings;
mod shapes;
mod sizes;
mod skip_locked;
mod snapshots;
mod standby;
mod strict;
mod time_zones;
mod undone;
mod unique_keys;
mod upserts;
mod variables;
mod view_writes;
mod views;
mod xa;

use accede_test_servers::mariadb as server;

use super::{AtPool, AtPoolBuilder, codes, phase_two};
use crate::engine::{
    phase_two::finish::{BranchKey, PhaseTwoError, UndoPolicy},
    tests::{
        self as suite, TestDatabase, inside, network,
        registrar::{self, TestRegistrar},
        xid,
    },
};

use crate::{Error, RefusalCode};

type Fixture = suite::Fixture<sqlx::MySql>;

/// Whether a branch had to wait for a row lock. Any other failure ends the test.
fn is_held<T>(result: Result<T, sqlx::Error>, what: &str) -> bool {
    let Err(error) = result else { return false };
    match Error::from_sqlx(&error) {
        Some(Error::Refused(refused)) if refused.code == RefusalCode::LockWaitTimedOut => true,
        _ => panic!("{what}: {error}"),
    }
}

async fn dump(pool: &sqlx::MySqlPool, table: &str) -> Vec<String> {
    sqlx::MySql::dump(pool, table).await
}
