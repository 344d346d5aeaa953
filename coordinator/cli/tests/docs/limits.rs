//! Generates the table of the limits that users can hit, from the constants and their comments.

use std::fmt::Write as _;

use crate::read;

const CORE: &str = "coordinator/core/src/limits.rs";
const RULES: &str = "shared/rules/src/limits.rs";
const SERVER: &str = "coordinator/server/src/limits.rs";
const AGENT: &str = "rm-agent/src/limits.rs";
const AT: &str = "rm-agent/at/src/limits.rs";
const CLIENT: &str = "tm-client/src/limits.rs";
const PROXY: &str = "proxy/src/limits.rs";

/// The documented limits, as a page section, a source file, and the names of constants in that
/// file. Unlisted limits are internal.
const LISTED: &[(&str, &str, &str)] = &[
    (
        "Transactions",
        CLIENT,
        "DEFAULT_TIMEOUT MAX_TIMEOUT BEGIN_PATIENCE DECISION_PATIENCE MAX_HOOKS",
    ),
    (
        "Transactions",
        CORE,
        "MAX_OPEN_TRANSACTIONS BRANCHES MAX_CALLS MAX_CALLS_IN_ALL MAX_NAME_BYTES",
    ),
    ("Transactions", SERVER, "CALL_WAIT MAX_PROCESSES"),
    ("Transactions", RULES, "MAX_TEXT_BYTES"),
    (
        "Retention and retries",
        CORE,
        "RETENTION_TRANSACTIONS RETENTION_MS",
    ),
    (
        "Retention and retries",
        RULES,
        "RETRY_BUDGET BACKOFF_CAP_MS",
    ),
    (
        "AT and XA",
        AT,
        "MAX_ROWS_PER_BRANCH MAX_UNDO_BYTES MAX_SQL_BYTES MAX_SQL_TOKENS MAX_PARSED_TOKENS MAX_EXPRESSION MAX_COLUMNS",
    ),
    (
        "AT and XA",
        AGENT,
        "MAX_XA_SQL_BYTES LOCK_WAIT SEARCH_PATIENCE DOUBTS_KEPT MAX_COMPARED_ROWS COMMIT_WITHIN LOCAL_ATTEMPTS",
    ),
    (
        "AT and XA",
        CORE,
        "MAX_LOCKS_PER_BRANCH MAX_LOCK_BYTES_PER_BRANCH MAX_SEATA_LOCKS MAX_SEATA_LOCK_BYTES MAX_LOCK_WAIT_MS MAX_ESCROW_COLUMNS",
    ),
    (
        "The proxy",
        "proxy/wire/src/limits.rs",
        "MAX_STATEMENT_BYTES HELD_BYTES BUFFERED_BYTES MAX_NAMES",
    ),
    (
        "The proxy",
        PROXY,
        "MAX_RESPONSE_BYTES CONNECT_TIMEOUT STARTUP_TIMEOUT LOGIN_TIMEOUT MAX_LOGIN_BYTES START_CHECK READY_TIMEOUT DRAIN",
    ),
    (
        "Held sessions",
        PROXY,
        "COMMIT_WAIT END_TIMEOUT READER_IDLE LOCKER_IDLE SESSION_LIFETIME CATALOG_MAX_AGE MAX_WAITING_STATEMENTS MAX_SELECTS",
    ),
    ("Held sessions", SERVER, "HELD_WAIT"),
    (
        "Agents",
        AGENT,
        "POOL_CONNECTIONS POOL_ACQUIRE_TIMEOUT PHASE_TWO_CONNECTIONS STEP_CONNECTIONS PHASE_TWO_STATEMENT_TIMEOUT",
    ),
    (
        "Agents",
        "rm-agent/src/agent/limits.rs",
        "MAX_RESOURCES INBOX_RETENTION three_phase_timeout",
    ),
    (
        "TCC and sagas",
        CORE,
        "MAX_PAYLOAD_BYTES MAX_PAYLOAD_BYTES_IN_ALL MAX_ACTIONS MAX_STEPS MAX_PLAN_BYTES MAX_STEP_RESULT_BYTES MAX_URL_BYTES",
    ),
    (
        "TCC and sagas",
        CLIENT,
        "DEFAULT_ATTEMPTS DEFAULT_ATTEMPT_TIMEOUT",
    ),
    (
        "Messages",
        AGENT,
        "MAX_MESSAGE_BYTES MAX_MESSAGE_KEY_BYTES MAX_MESSAGE_HEADER_BYTES MAX_TOPIC_BYTES",
    ),
    (
        "Messages",
        CORE,
        "MAX_SUBSCRIPTIONS MAX_SUBSCRIPTIONS_PER_TOPIC MAX_WAITING_MESSAGES MAX_WAITING_BYTES MAX_WAITING_MESSAGES_IN_ALL MAX_WAITING_BYTES_IN_ALL OVERFILL_MS MAX_DELIVERY_CONCURRENCY",
    ),
    (
        "Locks, sequences and idempotency keys",
        CORE,
        "MAX_LOCK_DEPTH MAX_PERMITS MAX_SEQUENCES",
    ),
    (
        "Locks, sequences and idempotency keys",
        "shared/link/src/idempotency/limits.rs",
        "MAX_IDEMPOTENCY_KEY_BYTES MAX_IDEMPOTENT_BODY_BYTES",
    ),
    (
        "Server and cluster",
        SERVER,
        "CONNECTIONS FIRST_BYTES WHOLE_BODY MESSAGE_BYTES LIST_MOST SEATA_LOCK_WAIT SEATA_END_WAIT SEATA_FRAME_BYTES DTM_BYTES DTM_END_WAIT",
    ),
    (
        "Server and cluster",
        "coordinator/log/src/cluster/limits.rs",
        "HEARTBEAT ELECTION_MOST BEFORE_ELECTION SLOW_QUORUM DISK_HANGS",
    ),
    (
        "Server and cluster",
        "coordinator/log/src/rows/limits.rs",
        "STATEMENT REMEMBERED_BYTES AWAIT_REFILL FORGOTTEN",
    ),
];

/// Generates one Markdown table per section.
pub(crate) fn table() -> String {
    let mut text = String::new();
    for section in LISTED.chunk_by(|a, b| a.0 == b.0) {
        let title = section[0].0;
        write!(
            text,
            "## {title}\n\n| name | value | meaning |\n|---|---|---|\n"
        )
        .expect("writing to a string cannot fail");
        for (_, file, names) in section {
            let rows = rows(&read(file));
            for name in names.split(' ') {
                let row = rows.iter().find(|row| row.0 == name);
                let (_, value, meaning) = row.unwrap_or_else(|| panic!("{file} has no {name}"));
                writeln!(text, "| [`{name}`](../../{file}) | {value} | {meaning} |")
                    .expect("writing to a string cannot fail");
            }
        }
        text.push('\n');
    }
    text
}

/// Returns the name, value and description of each constant, and of each field that has a default.
fn rows(source: &str) -> Vec<(String, String, String)> {
    let (mut rows, mut fields) = (Vec::new(), Vec::new());
    let (mut docs, mut ended) = (String::new(), false);
    let mut lines = source.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if let Some(doc) = line.strip_prefix("///") {
            // Use only the first paragraph of the doc comment.
            ended |= doc.trim().is_empty();
            if !ended {
                docs.push(' ');
                docs.push_str(doc.trim());
            }
            continue;
        }
        let meaning = plain(docs.trim());
        (docs, ended) = (String::new(), false);
        if let Some((name, value)) = constant(line, &mut lines) {
            rows.push((name.clone(), shown(&name, &value), meaning));
        } else if let Some(name) = line.strip_prefix("pub ").and_then(|l| l.split_once(": "))
            && !line.starts_with("pub fn ")
        {
            fields.push((name.0.to_owned(), meaning));
        } else if let Some((name, value)) = line.trim_end_matches(',').split_once(": ")
            && let Some(at) = fields.iter().position(|(field, _)| field == name)
        {
            let (name, meaning) = fields.remove(at);
            rows.push((name.clone(), shown(&name, value), meaning));
        }
    }
    assert!(fields.is_empty(), "fields without a default: {fields:?}");
    rows
}

fn constant<'a>(line: &str, more: &mut impl Iterator<Item = &'a str>) -> Option<(String, String)> {
    let start = line
        .find("const ")
        .filter(|at| *at == 0 || line.starts_with("pub"))?;
    let mut whole = line[start + "const ".len()..].to_owned();
    if whole.starts_with('_') || whole.starts_with("fn ") {
        return None;
    }
    while !whole.ends_with(';') {
        whole.push(' ');
        whole.push_str(more.next()?);
    }
    let (name, rest) = whole.split_once(": ")?;
    let (_, value) = rest.trim_end_matches(';').split_once(" = ")?;
    Some((name.to_owned(), value.to_owned()))
}

/// Replaces the links in a doc comment with their labels, and escapes it for a table cell.
pub(crate) fn plain(docs: &str) -> String {
    let mut text = String::new();
    let mut rest = docs;
    while let Some((before, after)) = rest.split_once('[') {
        let Some((label, tail)) = after.split_once(']') else {
            break;
        };
        text.push_str(before);
        text.push_str(label);
        rest = match tail.strip_prefix('(').and_then(|tail| tail.split_once(')')) {
            Some((_, tail)) => tail,
            None => tail,
        };
    }
    text.push_str(rest);
    text.replace('|', "\\|")
}

/// Formats a constant's value with its unit.
fn shown(name: &str, value: &str) -> String {
    let inside = |function: &str| {
        value
            .strip_prefix(function)
            .and_then(|v| v.strip_suffix(')'))
    };
    let ms = inside("Duration::from_millis(")
        .and_then(number)
        .or_else(|| {
            inside("Duration::from_secs(")
                .and_then(number)
                .map(|s| s * 1000)
        })
        .or_else(|| name.ends_with("_MS").then(|| number(value)).flatten());
    match (ms, number(value)) {
        (Some(ms), _) => duration(ms),
        (None, Some(n)) if name.to_uppercase().contains("BYTES") => bytes(n),
        (None, Some(n)) => n.to_string(),
        (None, None) => format!("`{value}`"),
    }
}

/// Evaluates an integer expression made of differences, products and shifts.
fn number(text: &str) -> Option<u64> {
    if let Some((left, right)) = text.rsplit_once(" - ") {
        return number(left)?.checked_sub(number(right)?);
    }
    if let Some((left, right)) = text.rsplit_once(" << ") {
        return number(left)?.checked_shl(u32::try_from(number(right)?).ok()?);
    }
    text.split(" * ")
        .map(|factor| factor.trim().replace('_', "").parse::<u64>().ok())
        .product()
}

fn duration(ms: u64) -> String {
    for (unit, length) in [
        ("d", 86_400_000),
        ("h", 3_600_000),
        ("min", 60_000),
        ("s", 1_000),
    ] {
        if ms >= length && ms.is_multiple_of(length) {
            return format!("{} {unit}", ms / length);
        }
    }
    format!("{ms} ms")
}

fn bytes(count: u64) -> String {
    for (unit, size) in [("MiB", 1024 * 1024), ("KiB", 1024)] {
        if count >= size && count.is_multiple_of(size) {
            return format!("{} {unit}", count / size);
        }
    }
    format!("{count} bytes")
}
