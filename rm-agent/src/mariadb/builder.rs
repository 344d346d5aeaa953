//! Creates the connection pools for MariaDB.

use std::time::Duration;

use accede_connect::{Driver as _, Login, Server};
use sqlx::{MySql, MySqlConnection, Row as _, mysql::MySqlConnectOptions};

use super::{
    definitions::Definitions,
    plan::Planner,
    pool,
    session::{self, AUTOCOMMIT, NEUTRAL_SETTINGS},
    undone::Undos,
};
use crate::{
    engine::pool::builder::{Connections, Settings, rotate},
    error::Error,
    limits,
};

/// The session settings for phase two. They are not strict; a value that does not fit is
/// detected when the row is compared. READ COMMITTED takes no gap locks, so
/// rollbacks do not conflict with other branches. MySQL's statement timeout covers only reads;
/// other statements can hang there only on table locks, which have their own timeout.
fn phase_two_settings() -> String {
    format!(
        "SET SESSION {NEUTRAL_SETTINGS}, \
         time_zone = '+00:00', foreign_key_checks = 1, unique_checks = 1, \
         /*M!tx_isolation = 'READ-COMMITTED', max_statement_time = {statement_s}*/\
         /*!80000 transaction_isolation = 'READ-COMMITTED', \
         max_execution_time = {statement_s}000*/, {lock_waits}",
        lock_waits = lock_waits(
            limits::PHASE_TWO_LOCK_TIMEOUT,
            limits::PHASE_TWO_STATEMENT_TIMEOUT
        ),
        statement_s = limits::PHASE_TWO_STATEMENT_TIMEOUT.as_secs(),
    )
}

/// The settings that limit how long a statement waits for row locks and, on MySQL, table locks.
/// They are in whole seconds, and MySQL treats zero as one second.
pub(super) fn lock_waits(rows: Duration, tables: Duration) -> String {
    let (rows, tables) = (rows.as_secs(), tables.as_secs());
    format!("innodb_lock_wait_timeout = {rows}/*!80000 , lock_wait_timeout = {tables}*/")
}

/// Sets up a phase-two connection.
///
/// In a Galera cluster, other nodes apply a branch's commit with a delay. Until then they have
/// neither its rows nor its undo record, so these connections wait for the node to catch up.
async fn set_up_phase_two(connection: &mut MySqlConnection) -> Result<(), sqlx::Error> {
    let settings = phase_two_settings() + "; SHOW SESSION VARIABLES LIKE 'wsrep_on'";
    let row = session::send(connection, settings).await?;
    let in_cluster: Option<String> = row.map(|row| row.try_get(1)).transpose()?;
    if in_cluster.as_deref() == Some("ON") {
        // 7 means: wait before reads and BEGIN, before updates and deletes, and before inserts.
        let wait = sqlx::raw_sql("SET SESSION wsrep_sync_wait = 7");
        wait.execute(connection).await?;
    }
    Ok(())
}

pub(super) fn connect(
    mut settings: Settings<MySql>,
    login: Login<MySqlConnectOptions>,
) -> Result<Connections<MySql>, Error> {
    let options = &login.options;
    let Some(database) = options.get_database().map(str::to_owned) else {
        return Err(Error::Configuration(
            "the database URL has no database name: use mysql://user@host:port/database".to_owned(),
        ));
    };
    options.prepare_tls();
    settings.set_up_sessions(|connection| {
        Box::pin(async move {
            sqlx::raw_sql(AUTOCOMMIT)
                .execute(connection)
                .await
                .map(drop)
        })
    });
    let phase_two = settings
        .finishing()
        .after_connect(|connection, _| Box::pin(set_up_phase_two(connection)))
        .connect_lazy_with(options.clone());
    // These connections must not wait for Galera: an undo that the node has not applied is hidden
    // from the application's reads too, and conflicts with its writes.
    let undos = settings.finishing().after_connect(|connection, _| {
        Box::pin(async {
            session::send(connection, phase_two_settings())
                .await
                .map(drop)
        })
    });
    let pinning = undos.clone().max_connections(1);
    let pinning = pinning.connect_lazy_with(options.clone());
    let undos = undos.connect_lazy_with(options.clone());
    let application = settings.application(options.clone());
    let steps = settings.steps(options.clone());
    let pools = [
        application.pool(),
        steps.pool(),
        &phase_two,
        &pinning,
        &undos,
    ];
    let rotations = Vec::from_iter(rotate(&login, &pools));
    let (definitions, undos) = (Definitions::new(pinning), Undos::new(undos));
    let planner = Planner::new(
        std::mem::take(&mut settings.allowed),
        Some(phase_two.clone()),
    );
    let own = pool::MariaDbPoolState::new(database, planner, phase_two.clone(), undos, definitions);
    Ok(Connections {
        application,
        steps,
        rotations,
        server: Some(Server::MySql(login)),
        phase_two,
        own,
    })
}
