//! Generates the error reference from the comments on the variants of the error enums.

use std::fmt::Write as _;

use accede_test_servers::assert_generated;

use crate::{TEST_ARGS, limits::plain, read};

/// For each error enum: its generated block in the page, its source file, and its name.
const ENUMS: [(&str, &str, &str); 9] = [
    ("accede", "accede/src/error.rs", "Error"),
    ("refusals", "proto/proto/accede/v1/common.proto", "Code"),
    ("agent", "rm-agent/src/error.rs", "Error"),
    ("brokers", "rm-agent/brokers/src/lib.rs", "Error"),
    ("client", "tm-client/src/error.rs", "Error"),
    ("commit", "tm-client/src/error.rs", "CommitError"),
    ("rollback", "tm-client/src/error.rs", "RollBackError"),
    ("saga", "tm-client/src/saga/run.rs", "SagaError"),
    ("log", "coordinator/log/src/error.rs", "OpenError"),
];

/// Returns the name and comment of each variant of an enum in Rust or Protocol Buffers.
fn variants(source: &str, name: &str) -> Vec<(String, String)> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    // Take the last match, because common.proto has an earlier `Code` enum for rollback reasons.
    let opening = source.rfind(&format!("enum {name} {{\n"));
    let start = source[..opening.expect("the enum exists")].rfind('\n');
    let mut lines = source[start.map_or(0, |at| at + 1)..].lines();
    let outer = indent(lines.next().expect("the enum exists"));
    let mut body = lines
        .filter(|line| !line.is_empty())
        .take_while(|line| indent(line) > outer)
        .peekable();
    let level = indent(body.peek().expect("the enum has variants"));
    let (mut variants, mut comment) = (Vec::new(), String::new());
    for line in body.filter(|line| indent(line) == level).map(str::trim) {
        if line.starts_with("//") {
            comment.push_str(line.trim_start_matches('/'));
        } else if line.starts_with(char::is_uppercase) && !line.contains("UNSPECIFIED") {
            let name = line.split([' ', '(', ',']).next().unwrap_or_default();
            variants.push((name.to_owned(), plain(&std::mem::take(&mut comment))));
        }
    }
    variants
}

#[test]
fn every_error_is_documented_with_a_remedy() {
    for (block, file, name) in ENUMS {
        let mut table = String::from("| error | cause | remedy |\n|---|---|---|\n");
        for (variant, comment) in variants(&read(file), name) {
            let (cause, remedy) = comment.split_once(" Remedy: ").unwrap_or_else(|| {
                panic!("{file}: the comment on {variant} needs a paragraph \"Remedy: …\"")
            });
            let (first, rest) = remedy.split_at(remedy.ceil_char_boundary(1));
            let (cause, first) = (cause.trim(), first.to_uppercase());
            writeln!(table, "| `{variant}` | {cause} | {first}{rest} |")
                .expect("writing to a string cannot fail");
        }
        assert_generated("docs/reference/errors.md", block, &table, TEST_ARGS);
    }
}
