//! The replacements match the agent's messages as text, so rewording a message must fail a test.

use std::{fs, path::Path};

use super::*;
use crate::sqlstate::{ADVICE_REPLACEMENTS, with_trigger_flag};

/// The string literals of a source file, without those of its comments and its tests. Each `{:?}`
/// is filled with a quoted name.
fn literals(source: &str) -> Vec<String> {
    let lines = source.lines().take_while(|line| *line != "mod tests {");
    let lines: Vec<_> = lines
        .map(str::trim_start)
        .filter(|line| !line.starts_with("//"))
        .collect();
    // NUL stands for an escaped quote, so that the remaining quotes delimit the literals.
    let code = lines
        .join("\n")
        .replace("\\\\", "")
        .replace("\\\n", "")
        .replace("\\\"", "\0")
        .replace("'\"'", "");
    let literals = code.split('"').skip(1).step_by(2);
    literals
        .map(|text| text.replace('\0', "\"").replace("{:?}", "\"name\""))
        .collect()
}

/// The agent's string literals, without those of SQLite and of `other_databases`.
fn agent_messages(other_databases: &[&str]) -> Vec<String> {
    let agent = Path::new(env!("CARGO_MANIFEST_DIR")).join("../rm-agent");
    let mut paths = vec![agent.join("src"), agent.join("at/src")];
    let mut messages = Vec::new();
    while let Some(path) = paths.pop() {
        let name = path
            .file_stem()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        if ["tests", "sqlite"].contains(&name) || other_databases.contains(&name) {
            continue;
        }
        if path.is_dir() {
            let entries = fs::read_dir(&path).expect("the sources are readable");
            paths.extend(entries.map(|entry| entry.expect("the sources are readable").path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            messages.extend(literals(
                &fs::read_to_string(&path).expect("the sources are readable"),
            ));
        }
    }
    messages
}

/// Applies the replacements in order, so that a text which an earlier one has consumed does not
/// count.
fn assert_each_matches(replacements: &[(&str, &str)], mut messages: Vec<String>) {
    for (api, flag) in replacements {
        assert!(
            messages.iter().any(|message| message.contains(api)),
            "no message of the agent contains {api:?}; update the proxy's replacement"
        );
        for message in &mut messages {
            *message = message.replace(api, flag);
        }
    }
}

#[test]
fn each_replacement_for_postgres_matches_a_message_of_the_agent() {
    let messages = agent_messages(&["mariadb", "mysql"]);
    assert!(
        messages
            .iter()
            .any(|message| with_trigger_flag(message).is_some())
    );
    assert_each_matches(&ADVICE_REPLACEMENTS, messages);
}

#[test]
fn each_replacement_for_mysql_matches_a_message_of_the_agent() {
    let messages = agent_messages(&["postgres"]);
    for flag in ["`--allow-trigger name:name`", "`--allow-function name`"] {
        let mut rewritten = messages.iter().filter_map(|message| with_flag(message));
        assert!(rewritten.any(|message| message.contains(flag)), "{flag}");
    }
    assert_each_matches(&REPLACEMENTS, messages);
}

#[test]
fn advice_names_flags_and_no_xa_mode() {
    for (advice, expected) in [
        (
            "allow it with `AtPool::builder(url).allow_trigger(\"a_b\", \"c\")`; otherwise use XA mode",
            "allow it with `--allow-trigger a_b:c`",
        ),
        (
            "allow it with `AtPool::builder(url).allow_function(\"net_price\")`",
            "allow it with `--allow-function net_price`",
        ),
        ("add a primary key, or use XA mode", "add a primary key"),
        ("use XA mode", "run it outside the global transaction"),
    ] {
        assert_eq!(with_mysql_proxy_advice(advice.to_owned()), expected);
    }
}
