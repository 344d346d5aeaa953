//! Finds what a statement, or the body of a function, does beyond reading and writing rows.

use accede_proxy_wire::held::{Advisory, Argument, Effects, Set};
use accede_rm_agent::proxied::{Token, scan};

use super::{Tokens, creates_temporary, text_of};
use crate::classify::{REMOTE, name_of};

/// How deep strings within a body are searched, as in `EXECUTE 'SET …'`.
const MAX_NESTING: usize = 2;

/// How many names of possible functions are kept for one statement.
const MAX_CALLS: usize = 256;

/// How far the arguments of `set_config` are read. Later ones count as computed.
const MAX_ARGUMENT_TOKENS: usize = 1_024;

#[derive(Debug, Default)]
pub(in crate::held) struct Markers {
    pub(in crate::held) sets: Vec<Set>,
    pub(in crate::held) effects: Effects,
    /// It may set `accede.xid`.
    pub(super) sets_xid: bool,
    /// It has an INSERT, UPDATE, DELETE or MERGE that runs for certain.
    pub(super) writes: bool,
    pub(in crate::held) calls: Vec<String>,
}

impl Markers {
    pub(super) fn of_statement(tokens: Tokens<'_>) -> Self {
        let mut markers = Self::default();
        markers.statement(tokens);
        markers.calls(tokens);
        let is_write = |index: usize| {
            let is_first =
                index == 0 || tokens.is_symbol(index - 1, "(") || tokens.is_symbol(index - 1, ")");
            is_first && tokens.is(index, "insert update delete merge")
        };
        markers.writes =
            is_write(0) || tokens.is(0, "with create") && (0..tokens.0.len()).any(is_write);
        for body in tokens
            .0
            .iter()
            .filter(|_| tokens.is(0, "do"))
            .filter_map(|token| content(*token))
        {
            markers.body(&body, 1);
        }
        markers.sets_xid = markers
            .sets
            .iter()
            .any(|set| set.name == constant("accede.xid"));
        markers
    }

    pub(in crate::held) fn of_body(body: &str) -> Self {
        let mut markers = Self::default();
        markers.body(body, 1);
        markers
    }

    fn body(&mut self, body: &str, nesting: usize) {
        let mut all = Vec::new();
        scan(body, |token| all.push(token));
        let tokens = Tokens(&all);
        self.calls(tokens);
        for (index, token) in all.iter().enumerate() {
            let starts = index.checked_sub(1).is_none_or(|before| {
                tokens.at(before) == Token::End || tokens.is(before, "begin atomic then else loop")
            });
            if starts {
                self.statement(tokens.from(index));
            }
            // A name follows the verb, unlike in `TG_OP = 'UPDATE'`.
            self.effects.writes_rows |= tokens.is(index, "insert update delete merge")
                && (starts || !tokens.is(index - 1, "for key"))
                && tokens.name(index + 1).is_some();
            if nesting < MAX_NESTING
                && let Some(text) = content(*token)
            {
                self.body(&text, nesting + 1);
            }
        }
    }

    /// Looks at the start of a statement.
    fn statement(&mut self, tokens: Tokens<'_>) {
        self.effects.notifies |= tokens.is(0, "notify");
        if creates_temporary(tokens) {
            let end = tokens.0.iter().position(|token| *token == Token::End);
            self.temporary_table(Tokens(&tokens.0[..end.unwrap_or(tokens.0.len())]));
        } else if tokens.is(0, "set reset") {
            self.setting(tokens);
        }
    }

    /// Reads the statement that creates a temporary table or view.
    pub(super) fn temporary_table(&mut self, tokens: Tokens<'_>) {
        let is_keyword = |index: &usize| tokens.is(*index, "temp temporary table view sequence");
        let Some(keyword) = (0..tokens.0.len()).find(is_keyword) else {
            return;
        };
        let mut name = tokens
            .from(keyword)
            .skip("temp temporary")
            .skip("recursive")
            .skip("table view sequence");
        if name.is(0, "if") && name.is(1, "not") {
            name = name.from(3);
        }
        let name = name.name(if name.is_symbol(1, ".") { 2 } else { 0 });
        let action = tokens.from(tokens.find("on commit").map_or(tokens.0.len(), |at| at + 2));
        if action.is(0, "drop") {
            return self.effects.dropped_tables.extend(name);
        } else if action.is(0, "delete") {
            self.effects.emptied_tables.extend(name.clone());
        }
        self.effects.kept_tables.extend(name);
    }

    /// Reads SET or RESET.
    fn setting(&mut self, tokens: Tokens<'_>) {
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
        self.sets.extend(names.iter().map(|name| Set {
            name: constant(name),
            is_local: constant(&is_local.to_string()),
            resets: tokens.is(0, "reset")
                || value.is(0, "default")
                || value.is(1, "default")
                || *name == "timezone" && value.is(1, "local"),
        }));
    }

    /// Looks for locking clauses, and at each name before a parenthesis.
    fn calls(&mut self, tokens: Tokens<'_>) {
        for index in 1..tokens.0.len() {
            self.effects.locks_rows |=
                tokens.is(index - 1, "for") && tokens.is(index, "update share no key");
            let is_table = index >= 2 && tokens.is(index - 2, "into copy");
            let name =
                (tokens.is_symbol(index, "(") && !is_table).then(|| name_of(tokens.at(index - 1)));
            let Some(name) = name.flatten() else {
                continue;
            };
            let advisory = name
                .strip_prefix("pg_advisory_")
                .or(name.strip_prefix("pg_try_advisory_"));
            let effects = &mut self.effects;
            let (kind, call) = match advisory.map(|call| call.trim_end_matches("_shared")) {
                Some("xact_lock") => (&mut effects.takes, Some(Advisory::LockTransaction)),
                Some("lock") => (&mut effects.takes, Some(Advisory::LockSession)),
                Some("unlock") => (&mut effects.releases, Some(Advisory::Unlock)),
                Some("unlock_all") => (&mut effects.releases, Some(Advisory::UnlockAll)),
                _ => (&mut effects.takes, None),
            };
            *kind = call.max(*kind);
            self.effects.notifies |= name == "pg_notify";
            if name == "set_config" {
                self.set_config(Tokens(
                    &tokens.0[index + 1..tokens.0.len().min(index + MAX_ARGUMENT_TOKENS)],
                ));
            } else if REMOTE.contains(&&*name) {
                self.effects.remote = Some(name);
            } else if self.calls.len() < MAX_CALLS && !self.calls.contains(&name) {
                self.calls.push(name);
            }
        }
    }

    /// Reads the arguments of `set_config`, which `tokens` begin with.
    fn set_config(&mut self, tokens: Tokens<'_>) {
        let mut depth = 0_usize;
        let mut is_boundary = |token: &Token<'_>| match text_of(*token) {
            "(" | "[" => {
                depth += 1;
                false
            }
            ")" | "]" if depth > 0 => {
                depth -= 1;
                false
            }
            text => depth == 0 && matches!(text, "," | ")"),
        };
        let arguments: Vec<_> = tokens
            .0
            .split(|token| is_boundary(token))
            .take(3)
            .map(Tokens)
            .collect();
        let at = |index: usize| arguments.get(index).copied().unwrap_or(Tokens(&[]));
        self.sets.push(Set {
            name: argument(at(0)),
            is_local: argument(at(2)),
            resets: at(1).is(0, "null"),
        });
    }
}

fn constant(text: &str) -> Argument {
    Argument::Constant(text.to_ascii_lowercase())
}

fn argument(tokens: Tokens<'_>) -> Argument {
    let is_cast = tokens.0.len() == 4 && tokens.is_symbol(1, ":");
    let text = text_of(tokens.at(0));
    let number = text
        .strip_prefix('$')
        .and_then(|number| number.parse().ok());
    match (content(tokens.at(0)), number) {
        _ if tokens.0.len() != 1 && !is_cast => Argument::Computed,
        (Some(text), _) => constant(&text),
        (_, Some(number)) => Argument::Parameter(number),
        _ if tokens.is(0, "true false") => constant(text),
        _ => Argument::Computed,
    }
}

/// The content of a string constant. Backslash escapes stay as they are.
fn content(token: Token<'_>) -> Option<String> {
    let Token::Other(text) = token else {
        return None;
    };
    if let Some(tag) = text.strip_prefix('$').and_then(|rest| rest.find('$')) {
        let quote = &text[..tag + 2];
        return Some(text.strip_prefix(quote)?.strip_suffix(quote)?.to_owned());
    }
    let quoted = text
        .trim_start_matches(['e', 'E'])
        .strip_prefix('\'')?
        .strip_suffix('\'')?;
    Some(quoted.replace("''", "'"))
}
