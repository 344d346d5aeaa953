//! Generates the proxy's reference: its flags from `--help`, and its errors from the comments on
//! their codes.

use std::process::Command;

use accede_test_servers::assert_generated;

use crate::{TEST_ARGS, limits::plain, read};

const PAGE: &str = "docs/reference/proxy.md";

/// clap indents a flag's description by this much, and the flag itself by less.
const DESCRIPTION: &str = "          ";

/// Flags that every command accepts, and that do not configure the proxy.
const GENERAL_FLAGS: [&str; 3] = ["-h, --help", "--json", "--read <HOW>"];

/// Removes a note such as `[default: 8]` from a description, and returns its value.
fn take_note(description: &mut String, name: &str) -> Option<String> {
    let (before, rest) = description.split_once(&format!("[{name}: "))?;
    let (value, after) = rest.split_once(']')?;
    let value = format!("`{value}`");
    *description = format!("{before}{after}");
    Some(value)
}

/// Formats one line of a description, with flags, variables and possible values in code font.
fn sentence(line: &str) -> String {
    let word = |word: &str| {
        let name = word.trim_end_matches([',', '.']);
        if name.starts_with("--") || name.contains(['_', '/']) {
            format!("`{name}`{}", &word[name.len()..])
        } else {
            word.to_owned()
        }
    };
    if let Some((value, meaning)) = line
        .strip_prefix("- ")
        .and_then(|item| item.split_once(':'))
    {
        return format!("<br>`{value}`: {}", sentence(meaning));
    }
    // The list of brokers depends on the build's features.
    let line = line.split(" This build has").next().unwrap_or_default();
    let words: Vec<_> = line.split_whitespace().map(word).collect();
    format!("{}.", words.join(" ").trim_end_matches('.'))
}

fn flag_row(flag: &str, mut description: String) -> String {
    let default = take_note(&mut description, "default").unwrap_or_else(|| "–".to_owned());
    let variable = take_note(&mut description, "env");
    let mut sentences: Vec<_> = description
        .lines()
        .map(str::trim)
        .filter(|line| !["", "Possible values:"].contains(line))
        .map(sentence)
        .collect();
    sentences.extend(variable.map(|name| format!("The environment variable is {name}.")));
    format!("| `{flag}` | {default} | {} |\n", sentences.join(" "))
}

/// Returns one table for each group of flags in the help.
fn flag_tables() -> String {
    // The environment could color the help, and add its values to it.
    let output = Command::new(env!("CARGO_BIN_EXE_accede"))
        .args(["proxy", "--help"])
        .env_clear()
        .output()
        .expect("the binary runs");
    let help = String::from_utf8(output.stdout).expect("the help is UTF-8");
    let (_, flags) = help
        .split_once("Arguments:\n")
        .expect("the proxy takes a URL");
    let head = "| flag | default | meaning |\n|---|---|---|\n";
    let mut text = head.to_owned();
    let mut lines = flags
        .lines()
        .filter(|line| !["", "Options:"].contains(line))
        .peekable();
    while let Some(line) = lines.next() {
        if line.starts_with(' ') {
            let mut description = Vec::new();
            while let Some(line) = lines.next_if(|line| line.starts_with(DESCRIPTION)) {
                description.push(line);
            }
            if !GENERAL_FLAGS.contains(&line.trim()) {
                text += &flag_row(line.trim(), description.join("\n"));
            }
        } else if let Some(heading) = line.strip_suffix(':') {
            text += &format!("\n### {heading}\n\n{head}");
        } else {
            // The rest of the help is prose and examples.
            break;
        }
    }
    text
}

/// Returns one row for each cause in the comments on a file's constants.
fn error_rows(file: &str) -> String {
    let source = read(file);
    let (mut rows, mut comment) = (String::new(), String::new());
    for line in source
        .lines()
        .take_while(|line| !line.starts_with("// The manual omits"))
    {
        if let Some(text) = line.strip_prefix("///") {
            comment.push_str(if text.is_empty() { "\n" } else { text });
        } else if let Some((_, value)) = line.split_once(" = ") {
            let code = value.replace(['(', ')', '"', ';'], "").replace(", ", " | ");
            let comment = plain(&std::mem::take(&mut comment));
            let mut paragraphs = comment.split('\n').map(str::trim);
            while let Some(cause) = paragraphs.next() {
                let remedy = paragraphs
                    .next()
                    .and_then(|text| text.strip_prefix("Remedy: "));
                let remedy = remedy.unwrap_or_else(|| {
                    panic!("{file}: each cause of {code} needs a paragraph \"Remedy: …\"")
                });
                let (first, rest) = remedy.split_at(remedy.ceil_char_boundary(1));
                rows += &format!("| {code} | {cause} | {}{rest} |\n", first.to_uppercase());
            }
        }
    }
    rows
}

/// This is one test, because two would overwrite each other's changes to the page under `BLESS`.
#[test]
fn flags_and_errors_of_the_proxy_are_documented() {
    assert_generated(PAGE, "flags", &flag_tables(), TEST_ARGS);
    let rows = error_rows("proxy/wire/src/postgres/codes.rs");
    let table = format!("| SQLSTATE | cause | remedy |\n|---|---|---|\n{rows}");
    assert_generated(PAGE, "postgresql", &table, TEST_ARGS);
    let rows = error_rows("proxy/wire/src/mysql/codes.rs");
    let table = format!("| error | SQLSTATE | cause | remedy |\n|---|---|---|---|\n{rows}");
    assert_generated(PAGE, "mysql", &table, TEST_ARGS);
}
