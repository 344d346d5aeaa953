//! Accepts the certificate, key, authorities and clients file as the contents of variables, for
//! platforms that have no files.
//!
//! These variables are not in [`super::SETTINGS`], because a flag would show a secret in the list of
//! processes. Each sets its file's setting to a placeholder, so that every check of that setting
//! covers the variable too, and every message shows the placeholder.

use std::path::Path;

use super::{ConfigError, Place, Raw, Settings, read_text, value::bare};
use crate::ServerConfig;

/// Each variable, and the key of the setting whose file it replaces.
const VARIABLES: [(&str, &str); 4] = [
    ("ACCEDE_TLS_CERTIFICATE_PEM", "tls_certificate"),
    ("ACCEDE_TLS_KEY_PEM", "tls_key"),
    ("ACCEDE_TLS_CA_PEM", "tls_ca"),
    ("ACCEDE_CLIENTS_TEXT", "clients_file"),
];

pub(super) fn is_variable(name: &str) -> bool {
    VARIABLES.iter().any(|(variable, _)| *variable == name)
}

/// Returns the variable that can hold the content of a setting's file.
pub(super) fn variable_for(key: &str) -> Option<&'static str> {
    let found = VARIABLES.iter().find(|(_, of)| *of == key);
    found.map(|(variable, _)| *variable)
}

impl Settings {
    /// Takes the secrets among the variables. Call it after all other sources.
    pub(super) fn take_secrets(&mut self, given: &[(String, String)]) -> Result<(), ConfigError> {
        for (variable, key) in VARIABLES {
            let Some((_, text)) = given.iter().rfind(|(name, _)| name == variable) else {
                continue;
            };
            let place = Place::Variable(variable.to_owned());
            let refuse = |reason| ConfigError::Refused {
                place: place.clone(),
                reason,
            };
            let mut settings = self.effective.iter();
            if let Some((.., other)) = settings.find(|slot| slot.0 == key && !slot.1.is_empty()) {
                return Err(refuse(format!(
                    "{key} is set too ({other}); unset one of them"
                )));
            }
            let content = content(variable, text).map_err(|why| refuse(why.to_owned()))?;
            let placeholder = format!("${variable}");
            self.take(&Place::Default, key, &Raw::Text(placeholder.clone()))?;
            for slot in self.effective.iter_mut().filter(|slot| slot.0 == key) {
                slot.2 = place.clone();
            }
            self.server.secrets.insert(placeholder.into(), content);
        }
        Ok(())
    }
}

impl ServerConfig {
    /// Returns the content of a certificate, key or clients file, or of the variable that replaces
    /// it.
    pub(crate) fn read_secret(&self, file: &Path) -> Result<String, String> {
        let given = self.secrets.get(file).cloned();
        given.map_or_else(|| read_text(file), Ok)
    }
}

/// Undoes what platforms do to a value of several lines. Errors never quote the value.
fn content(variable: &str, text: &str) -> Result<String, &'static str> {
    let text = bare(text.trim_start_matches('\u{feff}'));
    let text = if text.contains('\n') {
        text.to_owned()
    } else {
        text.replace("\\r\\n", "\n").replace("\\n", "\n")
    };
    let is_pem = variable.ends_with("_PEM");
    if text.trim().is_empty() {
        // A secret that the platform failed to supply must not turn TLS or authentication off.
        Err("it is empty; set it to the file's content, or unset it")
    } else if is_pem && !text.contains("-----BEGIN") {
        Err("it must be the PEM text itself, with its -----BEGIN line, and not a path or base64")
    } else if is_pem && text.lines().count() == 1 {
        Err("its line breaks were lost; keep them, or write each as \\n")
    } else {
        // A PEM block in YAML may be indented.
        Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
    }
}
