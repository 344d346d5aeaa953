//! Shows what `accede schema check` and `accede schema capture` found about the application's tables.

use std::collections::BTreeMap;

use accede_rm_agent::schema::{Captured, KeptKey, ProxySupport, Refusal, TableSupport};

use crate::{
    escape,
    output::{Output, trimmed},
};

const STATEMENTS: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];

pub(crate) fn refusals(table: &TableSupport) -> [Option<&Refusal>; 3] {
    [&table.insert, &table.update, &table.delete].map(Option::as_ref)
}

/// Formats the tables on which AT refuses some kind of statement, with the reasons grouped by their
/// remedy.
pub(crate) fn table_support(found: &Result<Vec<TableSupport>, String>, output: Output) -> String {
    match found {
        Ok(tables) => by_remedy(tables, false, output),
        Err(reason) => {
            let reason = escape::line(reason);
            format!("\nCould not determine which statements your tables accept: {reason}")
        }
    }
}

/// Formats the details that follow the verdict of `schema check --proxy`.
pub(crate) fn proxy_support(found: &ProxySupport, output: Output) -> String {
    let kept = match found.kept.join(", ") {
        kept if kept.is_empty() => kept,
        kept => format!("\n\nKept, so not undone: {}.", escape::line(&kept)),
    };
    format!(
        "{}{}{kept}{}",
        capture_problem(found.problem.as_deref()),
        by_remedy(&found.tables, true, output),
        kept_keys(&found.kept_keys)
    )
}

pub(crate) fn capture_problem(problem: Option<&str>) -> String {
    let shown = problem.map(|problem| format!("\n\nProblem: {}.", escape::line(problem)));
    shown.unwrap_or_default()
}

pub(crate) fn kept_keys(keys: &[KeptKey]) -> String {
    if keys.is_empty() {
        return String::new();
    }
    let line = |key: &KeptKey| {
        let line = format!(
            "{} ({} references {}): {}.",
            key.key, key.child, key.parent, key.consequence
        );
        format!("  {}", escape::line(&line))
    };
    let lines: Vec<String> = keys.iter().map(line).collect();
    format!(
        "\n\nWarning: a rollback restores only one side of these foreign keys. Drop them, or keep \
         both tables or neither.\n{}",
        lines.join("\n")
    )
}

fn by_remedy(tables: &[TableSupport], with_alternatives: bool, output: Output) -> String {
    if tables.is_empty() {
        return String::new();
    }
    let is_limited = |table: &&TableSupport| refusals(table).iter().any(Option::is_some);
    let limited: Vec<&TableSupport> = tables.iter().filter(is_limited).collect();
    let (all, accepted) = (tables.len(), tables.len() - limited.len());
    let summary = format!("\n\nTables that accept INSERT, UPDATE and DELETE: {accepted} of {all}.");
    if limited.is_empty() {
        return summary;
    }
    let mut shown = output.table(&["TABLE", STATEMENTS[0], STATEMENTS[1], STATEMENTS[2]]);
    let mut by_remedy: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for table in limited {
        let name = escape::line(&table.table);
        let verdicts = refusals(table).map(|refusal| refusal.map_or("ok", |_| "refused"));
        shown.add_row([&*name].into_iter().chain(verdicts));
        for Refusal { reason, advice, .. } in refusals(table).into_iter().flatten() {
            // The advice has the form "remedy; alternatives". The alternatives are specific to one
            // table, so they are cut off unless requested, and tables with the same remedy form one
            // group.
            let remedy = advice
                .split_once("; ")
                .filter(|_| !with_alternatives)
                .map_or(&**advice, |(first, _)| first);
            let line = format!("  {name}: {}", escape::line(reason));
            let lines = by_remedy.entry(remedy).or_default();
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
    }
    let mut parts = vec![summary, trimmed(&shown)];
    for (remedy, lines) in by_remedy {
        parts.push(format!(
            "To fix these, {}:\n{}",
            escape::line(remedy),
            lines.join("\n")
        ));
    }
    if !with_alternatives {
        parts.push("With --json, each refusal also lists its alternatives.".to_owned());
    }
    parts.join("\n\n")
}

pub(crate) fn captured(found: &Captured) -> String {
    let mut lines = vec![format!(
        "Tables with the capture: {} ({} new).",
        found.captured.len(),
        found.added.len()
    )];
    for (what, tables) in [
        ("Kept, so not undone", &found.kept),
        (
            "Skipped, because this role does not own them",
            &found.not_owned,
        ),
    ] {
        if !tables.is_empty() {
            lines.push(format!("{what}: {}.", escape::line(&tables.join(", "))));
        }
    }
    lines.push("Run `accede schema check` with the application's URL to see what remains; add --proxy if it uses the proxy.".into());
    lines.join("\n")
}
