//! The PostgreSQL parameters that a branch may set for its own local transaction.

use sqlparser::ast::{Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Value};

use crate::{
    statement::Unsupported,
    token::{Token, TokenKind},
};

/// Parameters that determine which table a name refers to, and which rows are visible.
pub const NAMES: &[&str] = &["search_path", "role"];

/// The parameter that limits lock waits. The application may set it, but the agent sets it for each
/// branch too.
pub const LOCK_TIMEOUT: &str = "lock_timeout";

/// Other parameters that affect neither durability, isolation, triggers nor the format of values.
const HARMLESS: &[&str] = &[
    "application_name",
    "client_min_messages",
    "constraint_exclusion",
    "cursor_tuple_fraction",
    "datestyle",
    "default_statistics_target",
    "default_text_search_config",
    "effective_cache_size",
    "effective_io_concurrency",
    "from_collapse_limit",
    "gin_fuzzy_search_limit",
    "hash_mem_multiplier",
    "idle_in_transaction_session_timeout",
    "intervalstyle",
    "join_collapse_limit",
    "maintenance_work_mem",
    "plan_cache_mode",
    "random_page_cost",
    "row_security",
    "seq_page_cost",
    "statement_timeout",
    "timezone",
    "transaction_timeout",
    "work_mem",
];

/// Prefixes of further parameters that a branch may set, such as the planner's `enable_` switches.
const HARMLESS_FAMILIES: &[&str] = &[
    "cpu_",
    "enable_",
    "geqo",
    "jit",
    "log_",
    "max_parallel_",
    "min_parallel_",
    "parallel_",
    "track_",
];

fn is_allowed(name: &str) -> bool {
    let is_custom = || name.contains('.') && !name.starts_with("accede");
    let starts = |family: &&str| name.starts_with(family);
    is_custom()
        || NAMES.contains(&name)
        || name == LOCK_TIMEOUT
        || HARMLESS.contains(&name)
        || HARMLESS_FAMILIES.iter().any(starts)
}

const IN_OPTIONS: &str = "set it in the pool's connection options";

/// Checks that a parameter may be set. `locally` means only until the local transaction ends.
fn check(name: &str, locally: bool) -> Result<(), Unsupported> {
    if name.starts_with("accede") {
        return Err(Unsupported::new(
            format!("the parameter {name} is reserved for Accede"),
            "choose another name",
        ));
    }
    if !is_allowed(name) {
        return Err(Unsupported::new(
            format!(
                "setting {name} may affect durability, isolation, triggers or how SQL text is \
                 interpreted"
            ),
            IN_OPTIONS,
        ));
    }
    if !locally {
        return Err(Unsupported::new(
            format!("it sets {name} for the whole session, which other transactions reuse"),
            format!(
                "use SET LOCAL or set_config('{name}', …, true), which last until the local \
                 transaction ends, or {IN_OPTIONS}"
            ),
        ));
    }
    Ok(())
}

/// The parameters that a SET statement sets.
pub(crate) fn set(sql: &str, tokens: &[Token]) -> Result<Vec<String>, Unsupported> {
    let is = |index: usize, word: &str| {
        let token = tokens.get(index);
        token.is_some_and(|token: &Token| token.is_word(sql, word))
    };
    if is(1, "CONSTRAINTS") {
        return Ok(Vec::new());
    }
    let locally = is(1, "LOCAL");
    let first = if locally || is(1, "SESSION") { 2 } else { 1 };
    if is(first, "TRANSACTION") || is(first, "CHARACTERISTICS") {
        return Err(Unsupported::new(
            "SET TRANSACTION changes isolation",
            IN_OPTIONS,
        ));
    }
    let name = if is(first, "TIME") && is(first + 1, "ZONE") {
        "timezone".to_owned()
    } else if is(first, "SCHEMA") {
        "search_path".to_owned()
    } else {
        let name = tokens.iter().skip(first).take_while(|token| {
            let names = matches!(token.kind, TokenKind::Word | TokenKind::QuotedIdentifier);
            (names || token.is_symbol('.')) && !token.is_word(sql, "TO")
        });
        // In `SET ROLE admin`, the value follows the name without `=` or TO.
        let mut parts: Vec<&str> = name.map(|token| &sql[token.span.clone()]).collect();
        if parts.get(1).is_some_and(|part| *part != ".") {
            parts.truncate(1);
        }
        parts.concat().replace('"', "").to_lowercase()
    };
    check(&name, locally)?;
    Ok(vec![name])
}

/// The parameter that a call of `set_config` sets.
pub(crate) fn set_config(function: &Function) -> Result<String, Unsupported> {
    let FunctionArguments::List(list) = &function.args else {
        return Err(unclear());
    };
    let value = |argument: &FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expression)) => constant(expression),
        _ => None,
    };
    let values: Vec<Option<Value>> = list.args.iter().map(value).collect();
    match values.as_slice() {
        [
            Some(Value::SingleQuotedString(name)),
            _,
            Some(Value::Boolean(locally)),
        ] => {
            let name = name.to_lowercase();
            check(&name, *locally).map(|()| name)
        }
        _ => Err(unclear()),
    }
}

pub(crate) fn unclear() -> Unsupported {
    Unsupported::new(
        "it calls set_config without constants for the parameter name and is_local",
        "write SELECT set_config('app.user', $1, true), with the name of your parameter",
    )
}

fn constant(expression: &Expr) -> Option<Value> {
    match expression {
        Expr::Value(value) => Some(value.value.clone()),
        Expr::Cast { expr, .. } | Expr::Nested(expr) => constant(expr),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::analysis::analyse;
    use crate::statement::{Analysis, Unsupported};

    fn sets(sql: &str) -> Result<Vec<String>, Unsupported> {
        match analyse(sql)? {
            Analysis::Read(read) => Ok(read.uses.sets),
            other => panic!("{sql}: {other:?}"),
        }
    }

    #[test]
    fn transaction_local_settings_are_allowed() {
        for (sql, names) in [
            ("SET LOCAL app.tenant = '1'", vec!["app.tenant"]),
            ("set local \"App\".Tenant to 5", vec!["app.tenant"]),
            (
                "SET LOCAL statement_timeout TO '2s'",
                vec!["statement_timeout"],
            ),
            ("SET LOCAL lock_timeout = 100", vec!["lock_timeout"]),
            (
                "SET LOCAL search_path TO tenant_7, public",
                vec!["search_path"],
            ),
            ("SET LOCAL SCHEMA 'tenant_7'", vec!["search_path"]),
            ("SET LOCAL ROLE authenticated", vec!["role"]),
            ("SET LOCAL TIME ZONE 'UTC'", vec!["timezone"]),
            ("SET LOCAL enable_seqscan = off", vec!["enable_seqscan"]),
            ("SET CONSTRAINTS ALL DEFERRED", vec![]),
            (
                "SELECT set_config('app.user', $1, true), set_config('App.Role'::text, 'x', (true))",
                vec!["app.role", "app.user"],
            ),
        ] {
            assert_eq!(sets(sql).expect(sql), names, "{sql}");
        }
    }

    #[test]
    fn unsafe_or_session_wide_settings_are_refused_by_name() {
        for (sql, part) in [
            (
                "SET LOCAL synchronous_commit = off",
                "setting synchronous_commit may",
            ),
            (
                "SET LOCAL session_replication_role = replica",
                "session_replication_role",
            ),
            (
                "SET LOCAL transaction_isolation = 'serializable'",
                "transaction_isolation",
            ),
            (
                "SET LOCAL standard_conforming_strings = off",
                "standard_conforming_strings",
            ),
            ("SET LOCAL SESSION AUTHORIZATION joe", "setting session"),
            ("SET LOCAL accede.before = 'x'", "reserved for Accede"),
            ("SET app.tenant = '1'", "app.tenant for the whole session"),
            (
                "SET SESSION app.tenant = '1'",
                "app.tenant for the whole session",
            ),
            ("SET ROLE admin", "role for the whole session"),
            (
                "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
                "SET TRANSACTION",
            ),
            (
                "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY",
                "SET TRANSACTION",
            ),
            ("SELECT set_config('app.user', 'x', false)", "whole session"),
            (
                "SELECT set_config('synchronous_commit', 'off', true)",
                "synchronous_commit",
            ),
            ("SELECT set_config($1, 'x', true)", "without constants"),
            (
                "SELECT set_config('app.user', 'x', $1)",
                "without constants",
            ),
            (
                "SELECT * FROM set_config('app.user', 'x', true)",
                "without constants",
            ),
        ] {
            let refused = sets(sql).expect_err(sql);
            assert!(refused.part.contains(part), "{sql}: {refused:?}");
        }
    }
}
