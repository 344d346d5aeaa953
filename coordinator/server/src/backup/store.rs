//! Backs up, restores or recovers the log in a store. Each function can be repeated after an error.

use std::sync::Arc;

use accede_log::{
    LogConfig,
    rows::{Instance, InstanceConfig, offline},
};
pub use accede_store::Database;

use super::{Backup, empty};
use crate::{Error, clock};

/// Returns a backup of the log, whether or not instances are running.
///
/// # Errors
/// The store cannot be read, or has no usable log.
pub async fn take(database: &Database) -> Result<Vec<u8>, Error> {
    Ok(offline::backup(&instance(database)?, empty(), false).await?)
}

/// Retires the log, so that it never serves again, and returns its final backup.
///
/// # Errors
/// The store has no usable log, an instance is running on it, or it needs [`recover`].
pub async fn retire(database: &Database) -> Result<Vec<u8>, Error> {
    Ok(offline::backup(&instance(database)?, empty(), true).await?)
}

/// Restores a backup into a store without a log. The instances wait for [`super::PAUSE`] by
/// themselves.
///
/// # Errors
/// The store contains a log, or cannot be written.
pub async fn restore(database: &Database, backup: &Backup) -> Result<(), Error> {
    Ok(offline::restore(&instance(database)?, backup, empty()).await?)
}

/// Accepts that the database may have lost the end of the log, and returns the index of the last
/// entry that it has. The instances wait for [`super::PAUSE`] by themselves.
///
/// # Errors
/// The store has no usable log, it has a leader, or a running instance has newer entries.
pub async fn recover(database: &Database, by: &str, reason: &str) -> Result<u64, Error> {
    Ok(offline::recover(&instance(database)?, by, reason).await?)
}

fn instance(database: &Database) -> Result<Instance, Error> {
    let mut config = InstanceConfig::new("accede", || clock::wall().0);
    config.level = accede_core::codec::LEVEL;
    let store = Arc::new(database.clone());
    Ok(Instance::new(config, LogConfig::new(""), store)?)
}
