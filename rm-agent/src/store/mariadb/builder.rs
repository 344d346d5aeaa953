//! Creates the connection pools for MariaDB.

use std::time::Duration;

use sqlx::{MySql, MySqlConnection, Row as _, mysql::MySqlConnectOptions};

use super::{
    plan::Planner,
    pool,
    session::{self, AUTOCOMMIT, NEUTRAL_SETTINGS},
};
use crate::{
    error::Error,
    limits,
    store::pool::{
        builder::{Connections, Settings},
        tls,
    },
};

/// Zero dates and keys go back as they were; what does not fit is found when the row
/// is compared. No gaps are locked, so that rollbacks meet no branch of others. MySQL limits the time
/// of reads alone: what else may hang there are locks of whole tables.
fn phase_two_settings() -> String {
    format!(
        "SET SESSION {NEUTRAL_SETTINGS}, \
         sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION', \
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

/// The settings for how long a statement waits for locks of rows and, on MySQL, of tables. They
/// count whole seconds; MySQL takes one second for none.
pub(super) fn lock_waits(rows: Duration, tables: Duration) -> String {
    let (rows, tables) = (rows.as_secs(), tables.as_secs());
    format!("innodb_lock_wait_timeout = {rows}/*!80000 , lock_wait_timeout = {tables}*/")
}

/// Prepares a connection that finishes branches.
///
/// What the branch committed through one node of a Galera cluster another one applies later. Before
/// it has, it knows neither the rows nor the undo record: so these connections wait for that.
async fn set_up_phase_two(connection: &mut MySqlConnection) -> Result<(), sqlx::Error> {
    let settings = phase_two_settings() + "; SHOW SESSION VARIABLES LIKE 'wsrep_on'";
    let row = session::send(connection, settings).await?;
    let in_cluster: Option<String> = row.map(|row| row.try_get(1)).transpose()?;
    if in_cluster.as_deref() == Some("ON") {
        // Before it reads or begins, updates or deletes, and inserts.
        let wait = sqlx::raw_sql("SET SESSION wsrep_sync_wait = 7");
        wait.execute(connection).await?;
    }
    Ok(())
}

pub(super) fn connect(
    mut settings: Settings<MySql>,
    options: MySqlConnectOptions,
) -> Result<Connections<MySql>, Error> {
    let Some(database) = options.get_database().map(str::to_owned) else {
        return Err(Error::Configuration(
            "the database URL has no database name: use mysql://user@host:port/database".to_owned(),
        ));
    };
    tls::prepare_mariadb(&options);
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
    let planner = Planner::new(
        std::mem::take(&mut settings.allowed),
        Some(phase_two.clone()),
    );
    let own = pool::MariaDbPoolState::new(database, planner, phase_two.clone());
    Ok(Connections {
        application: settings.application(options.clone()),
        steps: settings.steps(options),
        phase_two,
        own,
    })
}
