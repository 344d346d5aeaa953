//! Generates schemas and statements for the randomized test of AT's undo on MariaDB and MySQL.

mod interleaved;
mod joins;
mod kinds;
mod processes;
mod proxied;
mod schema;
mod statements;
mod world;

use accede_test_servers::skip;

use super::{server, time_zones::DEFINE_ZONE};
use crate::engine::tests::{proof::prove, random};

fn server_name() -> &'static str {
    if server::is_mysql() {
        "mysql"
    } else {
        "mariadb"
    }
}

#[tokio::test]
async fn accepted_random_statements_are_undone_exactly() {
    prove::<world::Databases>(DEFINE_ZONE, server_name()).await;
}

async fn prove_through_proxy<const AS_TEXT: bool>(protocol: &str) {
    if !processes::binary().exists() {
        return skip("the accede binary is not built; set ACCEDE_TEST_DAEMON");
    }
    let name = format!("{}-proxy-{protocol}", server_name());
    prove::<proxied::Proxied<AS_TEXT>>(DEFINE_ZONE, &name).await;
}

#[tokio::test]
async fn random_texts_through_the_proxy_are_answered_as_directly_and_recorded_as_by_the_library() {
    prove_through_proxy::<true>("text").await;
}

#[tokio::test]
async fn random_prepared_statements_through_the_proxy_are_answered_and_recorded_likewise() {
    prove_through_proxy::<false>("prepared").await;
}
