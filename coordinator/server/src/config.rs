//! Loads settings from a file, the environment and flags, in increasing order of precedence.
//!
//! [`SETTINGS`] is the single table from which flags, variables, validation and documentation are
//! derived. Unknown keys are rejected, so that a misspelled setting is never silently ignored. Only
//! unknown environment variables are tolerated, because they may be meant for other programs.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use accede_proto::{secret::redact, v1::EffectiveSetting};
use config::{File, FileFormat, Source as _, Value, ValueKind};

use crate::{Error, config::settings::ServerConfig, limits};

mod fields;
mod names;
mod secrets;
pub(crate) mod settings;
mod table;
#[cfg(test)]
mod tests;
mod value;

pub use table::{SETTINGS, Setting};

/// The default data directory, relative to the working directory.
pub const DEFAULT_DATA_DIR: &str = "accede-data";
/// The default log filter. It hides openraft's routine messages.
pub const DEFAULT_LOG_FILTER: &str = "info,openraft=warn";
/// The prefix of all of this program's environment variables.
pub const VARIABLE_PREFIX: &str = "ACCEDE_";
/// A configuration file has a handful of lines; a larger one is some other file.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// The format of the daemon's diagnostic log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Place {
    /// The built-in default.
    Default,
    /// The configuration file.
    File(PathBuf),
    /// An environment variable, by name.
    Variable(String),
    /// A flag, by its name without the dashes.
    Flag(String),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Variable(name) => write!(f, "variable {name}"),
            Self::Flag(name) => write!(f, "flag --{name}"),
        }
    }
}

/// The sources of settings, before validation: a file, environment variables and flags.
#[derive(Clone, Default)]
pub struct Inputs {
    /// The configuration file, if any.
    pub file: Option<PathBuf>,
    /// Environment variables; those without the prefix are ignored.
    pub variables: Vec<(String, String)>,
    /// Flags by name, without the dashes.
    pub flags: Vec<(String, String)>,
}

/// Omits the values, which may be secrets.
impl fmt::Debug for Inputs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.variables.iter().chain(&self.flags);
        f.debug_struct("Inputs")
            .field("file", &self.file)
            .field("names", &Vec::from_iter(names.map(|(name, _)| name)))
            .finish_non_exhaustive()
    }
}

/// The settings in effect.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The daemon's configuration.
    pub server: ServerConfig,
    /// The number of worker threads for the daemon's runtime.
    pub worker_threads: usize,
    /// The format of the diagnostic log.
    pub log_format: LogFormat,
    /// The filter for the diagnostic log, as `EnvFilter` directives.
    pub log_filter: String,
    /// Each key with its value and source, in the order of [`SETTINGS`]. URLs are redacted.
    pub effective: Vec<(&'static str, String, Place)>,
}

/// Why a configuration is invalid. Each error names the source to correct.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("the configuration file {} cannot be read: {reason}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why reading failed.
        reason: String,
    },
    /// The file is not valid TOML.
    #[error("the configuration file {} is not valid TOML: {reason}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The parser's message, with line and column.
        reason: String,
    },
    /// No setting has this name.
    #[error("{place}: there is no setting {key}; {hint}")]
    Unknown {
        /// Where the name was found.
        place: Place,
        /// The unknown name.
        key: String,
        /// The closest valid name, or a list of all names.
        hint: String,
    },
    /// A value is invalid.
    #[error("{place}: {key} = {value:?} {reason}; allowed: {allowed}")]
    Value {
        /// Where the value was found.
        place: Place,
        /// The setting.
        key: &'static str,
        /// The value given.
        value: String,
        /// What is wrong with the value.
        reason: String,
        /// The allowed values.
        allowed: &'static str,
    },
    /// Values conflict with each other or cannot work.
    #[error("{place}: {reason}")]
    Refused {
        /// The source of the offending value.
        place: Place,
        /// What is wrong and what to do.
        reason: String,
    },
}

/// A value as its source provides it, before validation.
#[derive(Clone, Debug)]
enum Raw {
    Text(String),
    Number(u64),
    Switch(bool),
    /// A list of strings.
    List(Vec<String>),
    Other(String),
}

impl From<Value> for Raw {
    fn from(value: Value) -> Self {
        match value.kind {
            ValueKind::String(text) => Self::Text(text),
            ValueKind::Boolean(on) => Self::Switch(on),
            ValueKind::I64(n) => u64::try_from(n)
                .map_or_else(|_| Self::Other(format!("{n}, below zero")), Self::Number),
            ValueKind::Table(_) => Self::Other("a table".to_owned()),
            ValueKind::Array(items) => {
                let texts = items.into_iter().map(|item| match item.kind {
                    ValueKind::String(text) => Some(text),
                    _ => None,
                });
                let texts: Option<Vec<String>> = texts.collect();
                texts.map_or_else(|| Self::Other("a list".to_owned()), Self::List)
            }
            other => Self::Other(other.to_string()),
        }
    }
}

impl fmt::Display for Raw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Other(text) => f.write_str(text),
            Self::Number(number) => write!(f, "{number}"),
            Self::Switch(on) => write!(f, "{on}"),
            Self::List(items) => f.write_str(&items.join(" ")),
        }
    }
}

/// Reads all sources and validates every value.
///
/// # Errors
/// [`ConfigError`] names the file, variable or flag, the reason and the allowed values.
pub fn load(inputs: &Inputs) -> Result<Settings, ConfigError> {
    let settings = read(inputs)?;
    settings
        .server
        .check()
        .map_err(|error| ConfigError::Refused {
            place: settings.place_of(match &error {
                Error::Setting { setting, .. } => setting,
                _ => "listen",
            }),
            reason: error.to_string(),
        })?;
    Ok(settings)
}

/// Like [`load`], for a command that does not serve: validates each value, but not whether a daemon
/// could start with all of them.
///
/// # Errors
/// The same as [`load`].
pub fn read(inputs: &Inputs) -> Result<Settings, ConfigError> {
    let server = ServerConfig::new(DEFAULT_DATA_DIR);
    let mut settings = Settings {
        worker_threads: limits::WORKER_THREADS,
        log_format: LogFormat::Text,
        log_filter: DEFAULT_LOG_FILTER.to_owned(),
        effective: SETTINGS
            .iter()
            .map(|setting| {
                (
                    setting.key,
                    fields::default_of(setting.key, &server),
                    Place::Default,
                )
            })
            .collect(),
        server,
    };
    for (place, name, raw) in collect(inputs)? {
        settings.take(&place, &name, &raw)?;
    }
    settings.take_secrets(&inputs.variables)?;
    settings.refuse_empty_store()?;
    // DTM clients choose their own gids and may resend one much later, so retain transactions
    // longer.
    let serves_dtm = settings
        .server
        .dtm_listen
        .or(settings.server.dtm_grpc_listen)
        .is_some();
    if serves_dtm {
        settings.default_to("retention", &Raw::Text("30d".to_owned()))?;
    }
    if settings.server.store.is_some() {
        settings.default_to(
            "snapshot_entries",
            &Raw::Number(limits::STORE_SNAPSHOT_ENTRIES),
        )?;
        settings.default_to("snapshot_bytes", &Raw::Number(limits::STORE_SNAPSHOT_BYTES))?;
    }
    Ok(settings)
}

/// Collects the values from the file, the environment and the flags, in increasing order of
/// precedence. Each has the name that its source uses.
fn collect(inputs: &Inputs) -> Result<Vec<(Place, String, Raw)>, ConfigError> {
    let mut values = Vec::new();
    if let Some(path) = &inputs.file {
        let from_file = read_file(path)?;
        values.extend(
            from_file
                .into_iter()
                .map(|(key, raw)| (Place::File(path.clone()), key, raw)),
        );
    }
    for (name, text) in &inputs.variables {
        if names::may_be_setting(name, text) {
            values.push((
                Place::Variable(name.clone()),
                name.clone(),
                Raw::Text(text.clone()),
            ));
        }
    }
    for (name, text) in &inputs.flags {
        values.push((
            Place::Flag(name.clone()),
            name.clone(),
            Raw::Text(text.clone()),
        ));
    }
    Ok(values)
}

/// Checks that the value of the setting `key` is a path and not a URL.
///
/// # Errors
/// The reason, which does not quote the value, because a URL may contain a password.
pub fn refuse_url(key: &str, path: &str) -> Result<(), String> {
    if !path.contains("://") {
        return Ok(());
    }
    let remedy = match key {
        "data_dir" => "to keep the log in a database, use store (--store) instead",
        _ => "specify one on this machine",
    };
    Err(format!("{key} takes a path, not a URL; {remedy}"))
}

/// Reads a small, hand-written text file. The error says what is wrong with the file.
pub(crate) fn read_text(path: &Path) -> Result<String, String> {
    let length = std::fs::metadata(path).map_err(|e| e.to_string())?.len();
    if length > MAX_FILE_BYTES {
        return Err(format!(
            "it has {length} bytes, and the limit is {MAX_FILE_BYTES}"
        ));
    }
    accede_proto::text_file::read(path).map_err(|e| e.to_string())
}

fn read_file(path: &Path) -> Result<Vec<(String, Raw)>, ConfigError> {
    let text = read_text(path).map_err(|reason| ConfigError::Unreadable {
        path: path.to_path_buf(),
        reason,
    })?;
    let table = File::from_str(&text, FileFormat::Toml)
        .collect()
        .map_err(|error| ConfigError::Syntax {
            path: path.to_path_buf(),
            // Redact the TOML parser's message, because it quotes the file's line, which may
            // contain a secret.
            reason: error
                .to_string()
                .trim_end()
                .lines()
                .map(redact)
                .collect::<Vec<_>>()
                .join("\n"),
        })?;
    let mut values: Vec<_> = table
        .into_iter()
        .map(|(key, value)| (key, Raw::from(value)))
        .collect();
    // The TOML table is unordered, so sort it to make the first reported error deterministic.
    values.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(values)
}

impl Settings {
    fn take(&mut self, place: &Place, name: &str, raw: &Raw) -> Result<(), ConfigError> {
        let found = SETTINGS.iter().find(|s| names::in_place(s, place) == name);
        let Some(setting) = found else {
            let (is_near, hint) = names::hint(place, name);
            if matches!(place, Place::Variable(_)) && !is_near {
                self.server.ignored.push(name.to_owned());
                return Ok(());
            }
            return Err(ConfigError::Unknown {
                place: place.clone(),
                key: name.to_owned(),
                hint,
            });
        };
        if raw.to_string().contains("-----BEGIN") {
            // Refuse PEM content in place of a file path first, because every other error message
            // would quote the value, which may be a private key.
            let mut reason = format!("{} takes a file path, not the file's content", setting.key);
            if let Some(variable) = secrets::variable_for(setting.key) {
                reason += &format!("; put the content in the variable {variable}");
            }
            return Err(ConfigError::Refused {
                place: place.clone(),
                reason,
            });
        }
        if matches!(setting.kind, value::Kind::Path) {
            refuse_url(setting.key, &raw.to_string()).map_err(|reason| ConfigError::Refused {
                place: place.clone(),
                reason,
            })?;
        }
        let value = setting
            .kind
            .read(raw)
            .and_then(|value| self.assign(setting.key, &value).map(|()| value));
        let value = value.map_err(|reason| ConfigError::Value {
            place: place.clone(),
            key: setting.key,
            value: setting.kind.quote(raw),
            reason,
            allowed: setting.allowed,
        })?;
        for slot in self
            .effective
            .iter_mut()
            .filter(|slot| slot.0 == setting.key)
        {
            (slot.1, slot.2) = (setting.kind.show(setting.key, &value), place.clone());
        }
        Ok(())
    }

    /// A secret that the platform failed to supply must not start an empty log in `data_dir`: with
    /// `cluster_id` set, that log would take the store's open branches for abandoned ones.
    fn refuse_empty_store(&self) -> Result<(), ConfigError> {
        match self.place_of("store") {
            place @ (Place::Variable(_) | Place::Flag(_)) if self.server.store.is_none() => {
                let reason = "it is empty; set it to the database's URL, or unset it to keep the \
                              log in data_dir";
                Err(ConfigError::Refused {
                    place,
                    reason: reason.to_owned(),
                })
            }
            _ => Ok(()),
        }
    }

    /// Replaces the default of a setting, unless a source has set it.
    fn default_to(&mut self, key: &str, raw: &Raw) -> Result<(), ConfigError> {
        match self.place_of(key) {
            Place::Default => self.take(&Place::Default, key, raw),
            _ => Ok(()),
        }
    }

    /// Sets a value as if it had been given as a flag.
    ///
    /// # Errors
    /// The same as [`load`].
    pub fn set(&mut self, flag: &str, value: &str) -> Result<(), ConfigError> {
        self.take(
            &Place::Flag(flag.to_owned()),
            flag,
            &Raw::Text(value.to_owned()),
        )
    }

    /// Returns the daemon's configuration, including the effective settings that the console shows.
    #[must_use]
    pub fn into_server(mut self) -> ServerConfig {
        let all = SETTINGS
            .iter()
            .zip(self.effective)
            .map(|(setting, (key, value, place))| EffectiveSetting {
                key: key.to_owned(),
                value,
                source: if place == Place::Default {
                    String::new()
                } else {
                    place.to_string()
                },
                about: setting.about.to_owned(),
            });
        self.server.effective.settings = all.collect();
        self.server
    }

    /// The source of this key's value.
    #[must_use]
    pub fn place_of(&self, key: &str) -> Place {
        let found = self.effective.iter().find(|(name, ..)| *name == key);
        found.map_or(Place::Default, |(_, _, place)| place.clone())
    }
}
