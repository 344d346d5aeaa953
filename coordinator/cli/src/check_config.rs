//! Loads the settings of `serve`, and prints them for `accede check-config`.

use std::{ffi::OsString, path::PathBuf};

use accede_server::config::{self, ConfigError, Inputs, Settings, VARIABLE_PREFIX};
use serde::Serialize;

use crate::{
    args,
    failure::Failure,
    output::{Output, trimmed},
};

/// What `accede check-config --json` prints.
#[derive(Serialize)]
struct Checked<'a> {
    file: Option<PathBuf>,
    settings: Vec<Effective<'a>>,
}

#[derive(Serialize)]
struct Effective<'a> {
    key: &'static str,
    value: &'a str,
    from: String,
}

/// Loads the effective settings from the file, the environment and the flags.
///
/// # Errors
/// An invalid setting is a usage error, regardless of its source.
pub(crate) fn load(given: &args::Settings) -> Result<Settings, Failure> {
    config::load(&inputs(given)).map_err(usage)
}

/// Like [`load`], without the checks that matter only to a daemon, such as of its listeners.
pub(crate) fn read(given: &args::Settings) -> Result<Settings, Failure> {
    config::read(&inputs(given)).map_err(usage)
}

fn inputs(given: &args::Settings) -> Inputs {
    Inputs {
        file: given.file.clone(),
        variables: accede_variables(std::env::vars_os()),
        flags: given.flags.clone(),
    }
}

fn usage(error: ConfigError) -> Failure {
    match error {
        ConfigError::Unreadable { .. } => Failure::usage(format!("{error}; see --config")),
        _ => Failure::usage(error),
    }
}

/// Returns the environment variables with Accede's prefix. Invalid UTF-8 is converted lossily, and
/// then rejected as an invalid value.
fn accede_variables(all: impl Iterator<Item = (OsString, OsString)>) -> Vec<(String, String)> {
    let text = |os: OsString| os.to_string_lossy().into_owned();
    let mut accede_variables: Vec<(String, String)> = all
        .map(|(name, value)| (text(name), value))
        .filter(|(name, _)| name.starts_with(VARIABLE_PREFIX))
        .map(|(name, value)| (name, text(value)))
        .collect();
    accede_variables.sort();
    accede_variables
}

/// Runs `accede check-config`.
///
/// # Errors
/// As [`load`].
pub(crate) fn run(given: &args::Settings, output: Output) -> Result<(), Failure> {
    let settings = load(given)?;
    settings
        .server
        .check_certificate()
        .map_err(Failure::usage)?;
    settings.server.check_data_dir().map_err(Failure::usage)?;
    let mut table = output.table(&["setting", "value", "from"]);
    let mut checked = Checked {
        file: given.file.clone(),
        settings: Vec::new(),
    };
    for (key, value, place) in &settings.effective {
        let from = place.to_string();
        table.add_row([key, value.as_str(), from.as_str()]);
        checked.settings.push(Effective { key, value, from });
    }
    output.write(&checked, &trimmed(&table))
}
