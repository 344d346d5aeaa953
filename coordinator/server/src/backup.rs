//! Makes a data directory go on after a loss. No daemon may run on it meanwhile. Everything here blocks.

use std::sync::Arc;

pub use accede_log::backup::Backup;

use crate::{Error, ServerConfig, clock, pipeline::machine::Machine};

/// Fills an empty data directory from a backup.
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

/// Makes the directory of a member go on without the others. Returns its last log entry.
///
/// # Errors
/// The directory is in use, holds no log, or cannot be written.
pub fn recover(config: &ServerConfig) -> Result<u64, Error> {
    Ok(accede_log::backup::recover(
        &config.log(),
        empty(),
        after_loss,
    )?)
}

fn empty() -> Machine {
    Machine::new(Arc::default(), Arc::default())
}

fn after_loss(machine: &mut Machine) {
    machine.state().write().skip_lost_xids(clock::wall());
}
