//! Generates schemas and statements for the randomized test of AT's undo on MariaDB and MySQL.

mod joins;
mod kinds;
mod schema;
mod statements;
mod world;

use super::{server, time_zones::DEFINE_ZONE};
use crate::store::tests::{proof::prove, random};

#[tokio::test]
async fn accepted_random_statements_are_undone_exactly() {
    let name = match server::is_mysql() {
        true => "mysql",
        false => "mariadb",
    };
    prove::<world::Databases>(DEFINE_ZONE, name).await;
}
