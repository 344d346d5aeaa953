//! Parses the value of a setting.

use std::{path::Path, time::Duration};

use accede_explain::text::parse_duration;
use accede_proto::secret::redact;
use accede_store::Database;

use super::Raw;

/// The type and range of a setting's values.
#[derive(Debug)]
pub(super) enum Kind {
    Text,
    Path,
    /// The URL of a database, which may contain a password.
    Database,
    /// One of a few keywords, in any case.
    Word,
    Switch,
    List,
    Number {
        min: u64,
        max: u64,
    },
    Bytes {
        min: u64,
        max: u64,
    },
    Duration {
        min: Duration,
        max: Duration,
    },
}

impl Kind {
    /// Validates a raw value, and normalizes it to the text that `Settings` assigns.
    pub(super) fn read(&self, raw: &Raw) -> Result<String, String> {
        match (self, raw) {
            // An existing path is used as it is. An earlier version, which kept quotes and spaces,
            // may have created it and written a log there.
            (Self::Path, Raw::Text(text)) if Path::new(text).exists() => Ok(text.clone()),
            (Self::List, Raw::Text(text)) => self.read_text(text),
            (_, Raw::Text(text)) => self.read_text(bare(text)),
            (Self::List, Raw::List(items)) => self.read_text(&items.join(" ")),
            (Self::Switch, Raw::Switch(on)) => Ok(on.to_string()),
            (Self::Number { min, max } | Self::Bytes { min, max }, Raw::Number(number)) => {
                in_range(*number, *min, *max)
            }
            (_, Raw::Number(_)) => Err("has the wrong type: a number".to_owned()),
            (_, Raw::Switch(_)) => Err("has the wrong type: a boolean".to_owned()),
            (_, Raw::List(_)) => Err("has the wrong type: a list".to_owned()),
            (_, Raw::Other(what)) => Err(format!("has the wrong type: {what}")),
        }
    }

    /// Formats a valid value of a setting as `check-config` and the console show it.
    pub(super) fn show(&self, key: &str, value: &str) -> String {
        match self {
            // Show a registry's URL unredacted: it is valid only with known options, none of which
            // is a secret.
            Self::List if key.ends_with("_registry") => value.to_owned(),
            Self::List => value.split(' ').map(redact).collect::<Vec<_>>().join(" "),
            Self::Text if !matches!(key, "name" | "log_filter") => redact(value),
            Self::Database => (value.parse::<Database>().ok())
                .map_or_else(String::new, |database| database.to_string()),
            _ => value.to_owned(),
        }
    }

    /// Formats an invalid value for its error.
    pub(super) fn quote(&self, raw: &Raw) -> String {
        match self {
            // In a malformed URL, any part may be the password.
            Self::Database => "…".to_owned(),
            _ => redact(&raw.to_string()),
        }
    }

    fn read_text(&self, text: &str) -> Result<String, String> {
        match self {
            Self::Text | Self::Path | Self::Database => Ok(text.to_owned()),
            Self::Word => Ok(text.to_ascii_lowercase()),
            Self::Switch => match text.to_ascii_lowercase() {
                word if matches!(word.as_str(), "true" | "false") => Ok(word),
                _ => Err("has the wrong type: a string".to_owned()),
            },
            // Items may be separated by commas, and each may be quoted.
            Self::List => {
                let items = text.split_whitespace().flat_map(each_url);
                let items = items.map(|item| item.trim_matches([',', ';', '"', '\'']));
                let items: Vec<&str> = items.filter(|item| !item.is_empty()).collect();
                // Refuse an item that looks like part of a URL's credentials. A password that
                // contains a separator is split across items, and later error messages would quote
                // the pieces.
                if items
                    .iter()
                    .any(|item| item.contains('@') && !item.contains("://"))
                {
                    Err("must not contain a user name or password".to_owned())
                } else {
                    Ok(items.join(" "))
                }
            }
            Self::Number { min, max } => {
                let number = text
                    .parse()
                    .map_err(|_| "is not a whole number".to_owned())?;
                in_range(number, *min, *max)
            }
            Self::Bytes { min, max } => {
                let bytes = parse_bytes(text).ok_or("is not a number of bytes")?;
                in_range(bytes, *min, *max)
            }
            Self::Duration { min, max } => {
                let duration = parse_duration(text).map_err(|_| "is not a duration")?;
                if duration < *min || duration > *max {
                    let side = if duration < *min { "below" } else { "above" };
                    let bound = if duration < *min { min } else { max };
                    return Err(format!("is {side} {}", show_duration(*bound)));
                }
                Ok(show_duration(duration))
            }
        }
    }
}

/// Splits a list of URLs before each scheme that follows a comma or a semicolon. Other commas
/// separate the hosts of one URL.
fn each_url(text: &str) -> Vec<&str> {
    let is_in_scheme = |c: char| c.is_ascii_alphanumeric() || "+\"'".contains(c);
    let (mut urls, mut start) = (Vec::new(), 0);
    for (comma, _) in text.match_indices([',', ';']) {
        if text[comma + 1..]
            .trim_start_matches(is_in_scheme)
            .starts_with("://")
        {
            urls.push(&text[start..comma]);
            start = comma;
        }
    }
    urls.push(&text[start..]);
    urls
}

/// Removes the credentials from a link that every console user sees. The browser asks for a login
/// instead.
pub(super) fn without_login(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rfind('@').map_or(0, |at| at + 1);
    format!("{scheme}://{}", &rest[host..])
}

/// Strips what shells, environment files and Windows leave around a value: one pair of quotes,
/// spaces and line endings.
pub(super) fn bare(text: &str) -> &str {
    let text = text.trim();
    let inner = ['"', '\'']
        .iter()
        .find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    inner.map_or(text, str::trim)
}

fn in_range(number: u64, min: u64, max: u64) -> Result<String, String> {
    match number {
        _ if number < min => Err(format!("is below {min}")),
        _ if number > max => Err(format!("is above {max}")),
        _ => Ok(number.to_string()),
    }
}

/// Units of durations with their milliseconds, the largest first.
const DURATION_UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("min", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// Formats a duration in the shortest form that [`parse_duration`] reads back.
pub(super) fn show_duration(duration: Duration) -> String {
    let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let whole = |(_, factor): &&(&str, u64)| ms > 0 && ms.is_multiple_of(*factor);
    let (name, factor) = DURATION_UNITS.iter().find(whole).unwrap_or(&("ms", 1));
    format!("{}{name}", ms / factor)
}

/// Parses a size such as `67108864`, `64MiB` or `64 MiB`.
fn parse_bytes(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor: u64 = match unit.trim_start().to_ascii_lowercase().as_str() {
        "" => 1,
        "kib" => 1024,
        "mib" => 1024 * 1024,
        "gib" => 1024 * 1024 * 1024,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}
