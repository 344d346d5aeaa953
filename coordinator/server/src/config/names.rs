//! Maps between the key, flag and variable names of settings, and handles unknown names.

use super::{Place, SETTINGS, Setting, VARIABLE_PREFIX, secrets};

/// Environment variables that start with `ACCEDE_` but are not among the daemon's settings. Nothing
/// reads `ACCEDE_CHECKS` and `ACCEDE_SAFETY`, but they must not keep a daemon from starting.
const OF_COMMANDS: [&str; 7] = [
    "ACCEDE_CHECKS",
    "ACCEDE_COORDINATOR",
    "ACCEDE_CONFIG",
    "ACCEDE_LOCK",
    "ACCEDE_LOCK_TOKEN",
    "ACCEDE_POOL_GATE",
    "ACCEDE_SAFETY",
];
/// The maximum edit distance at which an unknown name counts as a misspelled setting. Short names
/// must be closer.
const NEAR: usize = 3;
/// The names that other programs use for some settings, each with Accede's key, for hints in error
/// messages.
const ELSEWHERE: [(&str, &str); 5] = [
    ("port", "listen"),
    ("log", "log_filter"),
    ("log_level", "log_filter"),
    ("data_path", "data_dir"),
    ("data_directory", "data_dir"),
];

/// The name of a setting in a source: its variable, its flag or its key.
pub(super) fn in_place(setting: &Setting, place: &Place) -> String {
    match place {
        Place::Variable(_) => setting.variable(),
        Place::Flag(_) => setting.flag.to_owned(),
        Place::File(_) | Place::Default => setting.key.to_owned(),
    }
}

/// Returns whether an environment variable starts with `ACCEDE_` and is not known to serve another
/// purpose.
pub(super) fn may_be_setting(name: &str, value: &str) -> bool {
    name.starts_with(VARIABLE_PREFIX)
        && !OF_COMMANDS.contains(&name)
        && !secrets::is_variable(name)
        && !name.starts_with("ACCEDE_CLIENT_")
        // The packages' test helpers read these.
        && !matches!(name, "ACCEDE_BIN" | "ACCEDE_TEST_DATABASE_URL")
        && !is_service_link(name, value)
}

/// Whether Kubernetes set this variable for a service called "accede" or "accede-…".
fn is_service_link(name: &str, value: &str) -> bool {
    let numbered =
        |at: usize| name[at + "_PORT_".len()..].starts_with(|c: char| c.is_ascii_digit());
    name.contains("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && value.contains("://"))
        || name.find("_PORT_").is_some_and(numbered)
}

/// Returns whether an unknown name was probably meant as a setting, and a hint for the error.
pub(super) fn hint(place: &Place, name: &str) -> (bool, String) {
    let lower = name.to_ascii_lowercase().replace('-', "_");
    let given = lower.strip_prefix("accede_").unwrap_or(&lower);
    let distance = |setting: &&Setting| strsim::damerau_levenshtein(setting.key, given);
    let meant = ELSEWHERE.iter().find(|(word, _)| *word == given);
    let near = match meant {
        Some((_, key)) => SETTINGS.iter().find(|setting| setting.key == *key),
        None => {
            let near = SETTINGS
                .iter()
                .filter(|setting| is_near(setting.key, given));
            near.min_by_key(distance)
        }
    };
    if let Some(setting) = near {
        return (true, format!("did you mean {}?", in_place(setting, place)));
    }
    let mut names: Vec<String> = SETTINGS.iter().map(|s| in_place(s, place)).collect();
    names.sort();
    (false, format!("valid names: {}", names.join(", ")))
}

/// Whether `given` is a misspelling of `key`, or differs from it only by trailing words.
fn is_near(key: &str, given: &str) -> bool {
    let most = match key.len() {
        ..5 => 1,
        5..10 => 2,
        _ => NEAR,
    };
    let begins = |long: &str, short: &str| {
        let rest = long.strip_prefix(short);
        rest.is_some_and(|rest| rest.starts_with('_'))
    };
    strsim::damerau_levenshtein(key, given) <= most || begins(key, given) || begins(given, key)
}
