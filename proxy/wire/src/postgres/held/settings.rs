//! A client's settings, which follow it from one server session to another.
//!
//! The proxy learns the names from statements and from the database's functions, and asks the
//! server for the values. So it evaluates no expression, and cannot disagree with the server.

use std::collections::{BTreeMap, BTreeSet};

use super::{Argument, Isolation, Modes, Set};
use crate::postgres::{message::string, startup};

pub(super) const DEFAULT_ISOLATION: &str = "default_transaction_isolation";
pub(super) const DEFAULT_READ_ONLY: &str = "default_transaction_read_only";

/// The name that stands for every setting in RESET ALL.
const ALL: &str = "all";

/// The settings that RESET ALL leaves alone, in the order in which they are applied. They come
/// last, because they can take away the right to change the others.
const ROLES: [&str; 2] = ["session_authorization", "role"];

/// Names that are not settings of a session, or that the proxy handles itself.
const NOT_COPIED: [&str; 8] = [
    "user",
    "database",
    "replication",
    "seed",
    "accede.xid",
    "transaction_isolation",
    "transaction_read_only",
    "transaction_deferrable",
];

/// Settings by name, with values in UTF-8.
pub(super) type Values = BTreeMap<String, Vec<u8>>;

#[derive(Debug, Default)]
pub(super) struct Settings {
    /// The values with which the connection began.
    pub(super) initial: Values,
    /// The values for the session. Settings that it lacks have the role's default.
    pub(super) values: Values,
    /// The settings that the client's statements have changed for the session.
    pub(super) names: BTreeSet<String>,
    /// Changes whenever `values` does.
    pub(super) version: u64,
    /// A statement on the client's own session, or at a peer, has changed one of `names`.
    pub(super) is_stale: bool,
    /// A statement there may have changed a setting through a function.
    pub(super) has_called: bool,
    /// A statement has changed a setting for the session whose name the proxy does not know.
    pub(super) has_unknown: bool,
}

/// A [`Set`] with the values of its parameters.
#[derive(Clone, Debug)]
pub(super) struct Change {
    /// `None` if the name or the duration is computed.
    pub(super) name: Option<String>,
    pub(super) is_local: bool,
    pub(super) resets: bool,
}

impl Settings {
    pub(super) fn new(startup: &[u8]) -> Self {
        let mut initial = Values::new();
        // PostgreSQL applies the options first, so that the other parameters override them.
        let options = startup::parameters(startup).filter(|(name, _)| *name == b"options");
        let options = options.flat_map(|(_, options)| split_options(options));
        let others = startup::parameters(startup).filter(|(name, _)| *name != b"options");
        for (name, value) in options.chain(others.map(|(name, value)| (name.into(), value.into())))
        {
            let name = String::from_utf8_lossy(&name).to_ascii_lowercase();
            if is_copied(&name) {
                initial.insert(name, value);
            }
        }
        Self {
            values: initial.clone(),
            initial,
            ..Self::default()
        }
    }

    pub(super) fn update(&mut self, values: impl IntoIterator<Item = (String, Vec<u8>)>) {
        for (name, value) in values {
            if self.values.get(&name) != Some(&value) {
                self.values.insert(name, value);
                self.version += 1;
            }
        }
    }

    /// A setting's value, unless it is the one with which the connection began.
    pub(super) fn changed_value(&self, name: &str) -> Option<&[u8]> {
        let value = self.values.get(name)?;
        (self.initial.get(name) != Some(value)).then_some(value)
    }

    /// Notes the name of a setting that has changed for the session.
    pub(super) fn note(&mut self, change: &Change) {
        if let Some(name) = change
            .name
            .as_ref()
            .filter(|name| !change.is_local && is_copied(name))
        {
            self.names.extend(self.affected_by(name));
        }
    }

    /// Returns to the state after the login, as DISCARD ALL does.
    pub(super) fn discard(&mut self) {
        let initial = std::mem::take(&mut self.initial);
        *self = Self {
            values: initial.clone(),
            initial,
            version: self.version + 1,
            ..Self::default()
        };
    }

    /// The settings that a change of `name` affects.
    pub(super) fn affected_by(&self, name: &str) -> Vec<String> {
        match name {
            ALL => {
                let known: BTreeSet<_> = self.values.keys().chain(&self.names).collect();
                known
                    .into_iter()
                    .filter(|name| !ROLES.contains(&name.as_str()))
                    .cloned()
                    .collect()
            }
            "session_authorization" => ROLES.map(String::from).into(),
            name => vec![name.to_owned()],
        }
    }

    /// The modes of a transaction that names none.
    pub(super) fn default_modes(&self) -> Modes {
        let level = self.values.get(DEFAULT_ISOLATION);
        let read_only = self.values.get(DEFAULT_READ_ONLY);
        Modes {
            isolation: level.map(|level| Isolation::of_setting(level)),
            is_read_only: read_only.and_then(|value| boolean(value)),
        }
    }
}

impl Change {
    /// `parameters` is the part of a Bind message after the two names.
    pub(super) fn new(set: &Set, parameters: &[u8]) -> Self {
        let value = |argument: &Argument| match argument {
            Argument::Constant(text) => Some(text.clone().into_bytes()),
            Argument::Parameter(number) => {
                parameter(parameters, *number).map(<[u8]>::to_ascii_lowercase)
            }
            Argument::Computed => None,
        };
        let is_local = value(&set.is_local).and_then(|value| boolean(&value));
        let name = value(&set.name).and_then(|name| String::from_utf8(name).ok());
        Self {
            name: name.filter(|name| is_local.is_some() && is_valid(name)),
            is_local: is_local == Some(true),
            resets: set.resets,
        }
    }
}

/// Whether a name can be used in the proxy's statements without quoting.
fn is_valid(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.$".contains(&byte);
    !name.is_empty() && name.bytes().all(is_plain)
}

pub(super) fn is_copied(name: &str) -> bool {
    is_valid(name) && !NOT_COPIED.contains(&name) && !name.starts_with("_pq_.")
}

fn boolean(value: &[u8]) -> Option<bool> {
    match &*value.to_ascii_lowercase() {
        b"\x01" | b"t" | b"true" | b"on" | b"yes" | b"1" => Some(true),
        b"\x00" | b"f" | b"false" | b"off" | b"no" | b"0" => Some(false),
        _ => None,
    }
}

/// Returns a parameter's value from a Bind message.
fn parameter(bind: &[u8], number: usize) -> Option<&[u8]> {
    let (formats, rest) = bind.split_first_chunk()?;
    let mut rest = rest.get(2 * usize::from(u16::from_be_bytes(*formats)) + 2..)?;
    let mut value = None;
    for _ in 0..number {
        let (length, values) = rest.split_first_chunk()?;
        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
        value = length.and_then(|length| values.get(..length));
        rest = values.get(length.unwrap_or(0)..)?;
    }
    value
}

/// Finds the settings in the startup parameter `options`: `-c name=value` or `--name=value`,
/// separated by spaces unless a backslash escapes them.
fn split_options(options: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut words, mut bytes) = (vec![Vec::new()], string(options).0.iter());
    while let Some(&byte) = bytes.next() {
        match (byte, words.last_mut()) {
            (b'\\', Some(word)) => word.extend(bytes.next()),
            (_, Some(word)) if !byte.is_ascii_whitespace() => word.push(byte),
            _ => words.push(Vec::new()),
        }
    }
    let setting = |word: &Vec<u8>| {
        let word = word
            .strip_prefix(b"-c")
            .or(word.strip_prefix(b"--"))
            .unwrap_or(word);
        let (name, value) = word.split_at(word.iter().position(|&byte| byte == b'=')?);
        let name = name
            .iter()
            .map(|&byte| if byte == b'-' { b'_' } else { byte });
        Some((name.collect(), value[1..].to_vec()))
    };
    words.iter().filter_map(setting).collect()
}

/// The query for the values of `names`. They travel in hex, so the client's encoding is irrelevant.
pub(super) fn read(names: &[String]) -> String {
    let column = |name| {
        format!(
            "'x' || pg_catalog.encode(pg_catalog.convert_to(\
             pg_catalog.current_setting('{name}', true), 'UTF8'), 'hex')"
        )
    };
    format!(
        "SELECT {}",
        names.iter().map(column).collect::<Vec<_>>().join(", ")
    )
}

/// Pairs `names` with the columns that [`read`] has returned, and leaves out unknown settings.
pub(super) fn from_row(names: Vec<String>, row: &[String]) -> Values {
    let value = |column: &String| hex::decode(column.strip_prefix('x')?).ok();
    let pairs = names.into_iter().zip(row);
    pairs
        .filter_map(|(name, column)| Some((name, value(column)?)))
        .collect()
}

/// The statement that puts `values` into force, for the session or the transaction. It skips those
/// that are in force already, which the role may have no right to set.
pub(super) fn apply(values: &Values, is_local: bool) -> String {
    let mut ordered: Vec<_> = values.iter().collect();
    ordered.sort_by_key(|(name, _)| ROLES.iter().position(|role| role == name));
    let column = |(name, value): (&String, &Vec<u8>)| {
        let value = literal(value);
        format!(
            "CASE WHEN pg_catalog.current_setting('{name}', true) IS DISTINCT FROM {value} \
             THEN pg_catalog.set_config('{name}', {value}, {is_local}) END"
        )
    };
    format!(
        "SELECT {}",
        ordered
            .into_iter()
            .map(column)
            .collect::<Vec<_>>()
            .join(", ")
    )
}

/// An SQL expression for a text in UTF-8, which is valid under any settings.
pub(super) fn literal(value: &[u8]) -> String {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !b"'\\$".contains(byte);
    if value.iter().all(is_plain) {
        return format!("'{}'", String::from_utf8_lossy(value));
    }
    let digits = hex::encode(value);
    format!("pg_catalog.convert_from(pg_catalog.decode('{digits}', 'hex'), 'UTF8')")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_parameters_override_options_and_the_login_is_left_out() {
        let packet = startup::login_packet(&[
            ("user", "ann"),
            ("TimeZone", "UTC"),
            (
                "options",
                r"-c timezone=CET  -csearch_path=a,\ b --lock-timeout=1s -c accede.xid=required",
            ),
        ]);
        let expected = [
            ("lock_timeout", "1s"),
            ("search_path", "a, b"),
            ("timezone", "UTC"),
        ];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.into()));
        assert_eq!(Settings::new(&packet).values, expected.into());
    }

    #[test]
    fn values_with_quotes_are_not_written_as_text_and_the_role_comes_last() {
        let values = [("role", "r"), ("x.y", "a'); COMMIT; --")];
        let sql = apply(
            &values
                .map(|(name, value)| (name.to_owned(), value.into()))
                .into(),
            false,
        );
        assert!(
            !sql.contains("COMMIT") && sql.find("x.y") < sql.find("role"),
            "{sql}"
        );
    }

    #[test]
    fn name_and_duration_of_a_change_come_from_bound_parameters() {
        let set = Set {
            name: Argument::Parameter(1),
            is_local: Argument::Parameter(3),
            resets: false,
        };
        let bind = b"\0\x01\0\x01\0\x03\0\0\0\x03A.b\xff\xff\xff\xff\0\0\0\x01\x01\0\0";
        let change = Change::new(&set, bind);
        assert_eq!(
            (change.name.as_deref(), change.is_local),
            (Some("a.b"), true)
        );
        assert_eq!(Change::new(&set, &bind[..14]).name, None);
    }
}
