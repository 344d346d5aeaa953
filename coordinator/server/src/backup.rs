//! Backs up, restores or recovers a log without a daemon.
//!
//! The functions for a data directory block, and no daemon may be using the directory. Those for a
//! store are in [`store`].

pub mod store;

use std::{sync::Arc, time::Duration};

use accede_core::limits::PAUSE_AFTER_LOSS_MS;
pub use accede_log::backup::Backup;

use crate::{Error, ServerConfig, clock, pipeline::machine::Machine};

/// How long to wait between [`restore`] or [`recover`] and the start of the daemon. An earlier start
/// may lease ranges of XIDs that overlap with those after a further restore.
pub const PAUSE: Duration = Duration::from_millis(PAUSE_AFTER_LOSS_MS);

/// Restores a backup into an empty data directory. Wait for [`PAUSE`] afterward.
///
/// # Errors
/// The directory is not empty, or cannot be written.
pub fn restore(config: &ServerConfig, backup: &Backup) -> Result<(), Error> {
    Ok(accede_log::backup::restore(
        &config.log(),
        backup,
        empty(),
        after_loss,
    )?)
}

/// Converts a member's data directory so that it can run without the other members. Returns the
/// index of its last log entry. Wait for [`PAUSE`] afterward.
///
/// # Errors
/// The directory is in use, contains no log, or cannot be written.
pub fn recover(config: &ServerConfig) -> Result<u64, Error> {
    Ok(accede_log::backup::recover(
        &config.log(),
        empty(),
        after_loss,
    )?)
}

/// Retires a single node's data directory, so that it never serves again, and returns its final
/// backup. A repeated call returns the backup again.
///
/// # Errors
/// The directory is in use, contains no log, belongs to one of several members, or cannot be
/// written.
pub fn retire(config: &ServerConfig) -> Result<Vec<u8>, Error> {
    Ok(accede_log::backup::retire(&config.log(), empty())?)
}

/// Returns whether the data directory has a log that is not retired.
#[must_use]
pub fn holds_log(config: &ServerConfig) -> bool {
    accede_log::backup::holds_log(&config.log())
}

fn empty() -> Machine {
    Machine::new(Arc::default(), Arc::default())
}

fn after_loss(machine: &mut Machine) {
    machine.state().write().skip_lost_xids(clock::wall());
}
