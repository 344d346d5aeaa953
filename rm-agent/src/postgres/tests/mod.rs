//! Tests AT against a real PostgreSQL server.

mod batched_undo;
mod blocked;
mod bouncer;
mod capture;
mod cascades;
mod connection_cache;
mod duplicates;
mod escrow;
mod executor;
mod fence;
mod held_waits;
mod images;
mod large_values;
mod lock_strength;
mod locking;
mod merging;
mod messages;
mod migrations;
mod order;
mod ordinary;
mod outages;
mod own_names;
mod partial_images;
mod phase_one;
mod proof;
mod refusals;
mod restorable;
mod rollback;
mod round_trips;
mod savepoints;
mod settings;
mod shapes;
mod sizes;
mod skip_locked;
mod standby;
mod strict;
mod syntax;
mod triggers;
mod type_changes;
mod upserts;
mod without_triggers;
mod xa;

use super::{
    AtPool, AtPoolBuilder,
    phase_two::{self, BranchKey, PhaseTwoError, UndoPolicy},
};
use crate::engine::tests::{
    self as suite, inside, network,
    registrar::{self, TestRegistrar},
    roll_back_as_agents_do, xid,
};

type Fixture = suite::Fixture<sqlx::Postgres>;

/// A fixture with the capture installed on all tables except those in `keep`.
async fn captured(setup: &str, keep: &[&str]) -> Fixture {
    let f = Fixture::new(setup).await.with_batch_undo();
    let keep: Vec<String> = keep.iter().map(ToString::to_string).collect();
    let installed = crate::schema::capture(&f.url, &keep).await;
    installed.expect("the capture is installed");
    f
}

/// Returns a fixture whose role may read and write all tables but is not a superuser, a superuser's
/// fixture for the same database, and the role's name.
async fn unprivileged(
    setup: &str,
    configure: impl FnOnce(AtPoolBuilder) -> AtPoolBuilder,
) -> (Fixture, Fixture, String) {
    let admin = Fixture::new(setup).await;
    let (start, database) = admin.url.rsplit_once('/').expect("the URL has a database");
    let (role, (_, host)) = (
        format!("app_{database}"),
        start.split_once('@').expect("a user"),
    );
    let grant = format!(
        "CREATE ROLE {role} LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role};
         GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {role}"
    );
    admin.execute(&grant).await;
    let url = format!("postgres://{role}@{host}/{database}");
    (Fixture::connect(url, configure).await, admin, role)
}
