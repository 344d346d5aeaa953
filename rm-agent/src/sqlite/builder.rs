//! Creates the connection pools for SQLite.

use parking_lot::Mutex;
use sqlx::{
    Sqlite,
    sqlite::{SqliteAutoVacuum, SqliteConnectOptions, SqliteSynchronous},
};

use super::{phase_two::references::SETTINGS, pool::SqlitePoolState, write_queue::WriteQueue};
use crate::{
    engine::pool::builder::{Connections, Settings},
    limits,
};

/// The options for this library's own connections. Commits are durable, and SQLite waits only
/// briefly for the write lock, so that the agent can cancel a wait.
fn own(options: &SqliteConnectOptions) -> SqliteConnectOptions {
    options
        .clone()
        .synchronous(SqliteSynchronous::Full)
        // Without it, a commit on macOS reaches only the drive's cache.
        .pragma("fullfsync", "ON")
        .busy_timeout(limits::BUSY_STEP)
}

pub(super) fn connect(
    mut settings: Settings<Sqlite>,
    options: SqliteConnectOptions,
) -> Connections<Sqlite> {
    let phase_two = settings
        .finishing()
        .after_connect(|connection, _| {
            Box::pin(async move { sqlx::raw_sql(SETTINGS).execute(connection).await.map(drop) })
        })
        .connect_lazy_with(own(&options));
    // Any other value would need the write lock, which the searcher may have. This one changes no existing file.
    let for_lookups = own(&options).auto_vacuum(SqliteAutoVacuum::None);
    let own_part = SqlitePoolState {
        branches: settings.application(own(&options)),
        reads: settings.idle(options.clone()),
        lookups: settings.finishing().connect_lazy_with(for_lookups),
        allowed: std::mem::take(&mut settings.allowed),
        catalog: Mutex::default(),
        write_queue: WriteQueue::new(),
    };
    Connections {
        steps: settings.steps(own(&options)),
        application: settings.application(options),
        phase_two,
        server: None,
        rotations: Vec::new(),
        own: own_part,
    }
}
