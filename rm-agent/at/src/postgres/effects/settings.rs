//! Reads how SET, RESET and `set_config` change a setting.

use accede_writes::effects::{Argument, Set};

use crate::postgres::tokens::Tokens;

/// How far the arguments of `set_config` are read. Later ones count as computed.
const MAX_ARGUMENT_TOKENS: usize = 1_024;

/// Reads SET or RESET.
pub(super) fn of_statement(tokens: Tokens<'_>) -> Vec<Set> {
    let is_local = tokens.is(1, "local");
    let mut rest = tokens.from(1).skip("local");
    if !rest.is(1, "authorization characteristics") {
        rest = rest.skip("session");
    }
    let (mut name, mut length) = (rest.name(0).unwrap_or_default().to_ascii_lowercase(), 1);
    while let (true, Some(part)) = (rest.is_symbol(length, "."), rest.name(length + 1)) {
        name = format!("{name}.{}", part.to_ascii_lowercase());
        length += 2;
    }
    let names: &[&str] = match &*name {
        "" | "constraints" | "transaction" => &[],
        "time" => &["timezone"],
        "names" => &["client_encoding"],
        "schema" => &["search_path"],
        "xml" => &["xmloption"],
        "session" if rest.is(1, "authorization") => &["session_authorization"],
        "session" => &[
            "default_transaction_isolation",
            "default_transaction_read_only",
            "default_transaction_deferrable",
        ],
        name => &[name],
    };
    let value = rest.from(length);
    names
        .iter()
        .map(|name| Set {
            name: constant(name),
            is_local: constant(&is_local.to_string()),
            resets: tokens.is(0, "reset")
                || value.is(0, "default")
                || value.is(1, "default")
                || *name == "timezone" && value.is(1, "local"),
        })
        .collect()
}

/// Reads the arguments of `set_config`, which `tokens` begin with.
pub(super) fn of_call(tokens: Tokens<'_>) -> Set {
    let tokens = Tokens(&tokens.0[..tokens.0.len().min(MAX_ARGUMENT_TOKENS)]);
    let outermost: Vec<_> = tokens.outermost().collect();
    let mut arguments = outermost.split(|index| tokens.is_symbol(*index, ","));
    let [name, value, is_local] = [(); 3].map(|()| {
        let indexes = arguments.next().unwrap_or_default();
        let ends = indexes.first().zip(indexes.last());
        Tokens(ends.map_or(&[], |(first, last)| &tokens.0[*first..=*last]))
    });
    Set {
        name: argument(name),
        is_local: argument(is_local),
        resets: value.is(0, "null"),
    }
}

/// Whether a piece of dynamic SQL is a SET for the session whose name is filled in or appended.
pub(super) fn has_computed_name(tokens: Tokens<'_>) -> bool {
    let is_end = |at: &usize| tokens.is_symbol(*at, "=") || tokens.is(*at, "to");
    let end = || (1..tokens.0.len()).find(is_end);
    tokens.is(0, "set")
        && !tokens.is(1, "local role constraints")
        && end().is_none_or(|end| (1..end).any(|at| tokens.is_symbol(at, "%")))
}

pub(super) fn constant(text: &str) -> Argument {
    Argument::Constant(text.to_ascii_lowercase())
}

fn argument(tokens: Tokens<'_>) -> Argument {
    let is_cast = tokens.0.len() == 4 && tokens.is_symbol(1, ":");
    let text = tokens.at(0).text();
    let number = text
        .strip_prefix('$')
        .and_then(|number| number.parse().ok());
    match (tokens.at(0).content(), number) {
        _ if tokens.0.len() != 1 && !is_cast => Argument::Computed,
        (Some(text), _) => constant(&text),
        (_, Some(number)) => Argument::Parameter(number),
        _ if tokens.is(0, "true false") => constant(text),
        _ => Argument::Computed,
    }
}
