//! The database is down or takes no writes for a while, and keeps all that it has acknowledged.

use anyhow::{Result, ensure};

use super::{OUTAGE, Trial};
use crate::{
    logs::{Log, runs},
    store::Store,
};

async fn instances_outlive_a_restart_of_the_database_and_name_the_cause(log: Log) -> Result<()> {
    let mut trial = Trial::start(Store::own(log).await?, "").await?;
    let (leader, standby) = trial.roles().await?;
    trial.world.store().primary().crash();
    trial.until_all_wait(OUTAGE).await?;
    // The world checks that none of these shows the password.
    for page in ["console", "console/cluster", "console/settings"] {
        trial.world.get(leader, page).await?;
    }
    for command in ["cluster status", "status", "check-config --config 0.toml"] {
        trial.world.until_says(command, "").await?;
    }

    trial.world.kill(standby);
    trial.world.start(standby)?;
    trial.until_waits(standby, OUTAGE).await?;
    trial.world.store().primary().restart().await;
    trial.until_served().await?;
    trial.check().await
}
runs!(instances_outlive_a_restart_of_the_database_and_name_the_cause:
    on_postgres; slow: on_pgbouncer, on_mariadb, on_mysql);

/// No instance is left to refill the log, and PostgreSQL's default here is `synchronous_commit = off`.
async fn crash_of_the_database_and_all_instances_loses_nothing(log: Log) -> Result<()> {
    let mut trial = Trial::start(Store::own(log).await?, "").await?;
    for _ in 0..2 {
        trial.world.kill_all();
        trial.world.store().primary().crash();
        trial.world.store().primary().restart().await;
        trial.world.start_all().await?;
        trial.until_served().await?;
    }
    trial.check().await
}
runs!(crash_of_the_database_and_all_instances_loses_nothing:
    on_postgres; slow: on_pgbouncer, on_mariadb, on_mysql);

async fn nothing_is_acknowledged_while_the_synchronous_replica_is_down(log: Log) -> Result<()> {
    let mut trial = Trial::start(Store::own(log).await?, "").await?;
    let store = trial.world.store();
    store.add_replica().await?;
    store.primary().set_synchronous(true).await?;
    trial.until_served().await?;
    let (leader, _) = trial.roles().await?;
    trial.world.store().replica().crash();
    let calls = trial.witness.calls();
    trial.until_waits(leader, OUTAGE).await?;
    ensure!(!trial.witness.has_answer_after(calls));
    trial.world.store().primary().set_synchronous(false).await?;
    trial.check().await
}
runs!(nothing_is_acknowledged_while_the_synchronous_replica_is_down:
    ; slow: on_postgres, on_pgbouncer, on_mariadb, on_mysql);

async fn standby_that_can_read_but_not_take_over_names_the_cause(log: Log) -> Result<()> {
    let mut trial = Trial::without_branches(Store::own(log).await?, "").await?;
    let (leader, standby) = trial.roles().await?;
    trial.world.store().primary().set_read_only().await?;
    trial.world.kill(leader);
    trial.until_waits(standby, OUTAGE).await
}
runs!(standby_that_can_read_but_not_take_over_names_the_cause: on_postgres; slow: on_mariadb);

async fn instances_leave_a_former_primary_that_stays_reachable(log: Log) -> Result<()> {
    let mut trial = Trial::start(Store::own(log).await?, "").await?;
    let store = trial.world.store();
    store.add_replica().await?;
    store.promote().await?;
    store.primary().set_read_only().await?;
    // No connection is closed. Only new ones lead to the new primary.
    store.reconnect();
    trial.until_served().await?;
    let leader = trial.world.until_healthy().await?;
    trial.world.kill(leader);
    trial.until_served().await?;
    trial.check().await
}
runs!(instances_leave_a_former_primary_that_stays_reachable:
    ; slow: on_postgres, on_pgbouncer, on_mariadb, on_mysql);
