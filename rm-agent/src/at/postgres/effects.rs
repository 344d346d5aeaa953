//! Finds what a function, rule or default does that behaves differently in a held session.
//!
//! It reads tokens only, so it misses SQL that a function assembles from single words.

use std::collections::BTreeSet;

use super::{lexer, skim::identifier};
use crate::at::token::{Token, TokenKind};

/// The words after which a statement can start, in PL/pgSQL and in rules.
const BEFORE_STATEMENT: &[&str] = &["begin", "then", "else", "loop", "do", "instead"];

/// The keywords for the start of the transaction.
const START_KEYWORDS: &[&str] = &[
    "current_date",
    "current_time",
    "current_timestamp",
    "localtime",
    "localtimestamp",
];

/// Something that behaves differently in a held session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effect {
    Notify,
    TemporaryTable,
    Dblink,
    /// Sets a setting for the session, under a name that is not a constant.
    ComputedSetting,
    /// Reads the time at which the transaction started.
    StartTime,
}

/// What a text does by itself, and the functions that it calls.
#[derive(Debug, Default)]
pub(crate) struct Body {
    pub(crate) effects: BTreeSet<Effect>,
    pub(crate) calls: BTreeSet<String>,
}

impl Body {
    pub(crate) fn of(text: &str) -> Self {
        let mut body = Self::default();
        let outer = Text::new(text);
        body.read(&outer);
        if (0..outer.tokens.len()).any(|at| outer.is(at, &["execute"])) {
            let strings = outer.tokens.iter().filter(|t| t.kind == TokenKind::Text);
            for string in strings {
                let inner = unquoted(&text[string.span.clone()]);
                let inner = Text::new(&inner);
                body.read(&inner);
                if inner.sets_computed_name() {
                    body.effects.insert(Effect::ComputedSetting);
                }
            }
        }
        body
    }

    fn read(&mut self, text: &Text<'_>) {
        let mut is_declaring = false;
        for (at, token) in text.tokens.iter().enumerate() {
            if !matches!(token.kind, TokenKind::Word | TokenKind::QuotedIdentifier) {
                continue;
            }
            let (name, is_call) = (identifier(text.sql, token), text.has(at + 1, '('));
            is_declaring = text.is(at, &["declare"]) || is_declaring && !text.is(at, &["begin"]);
            self.effects.extend(match &*name {
                "notify" if !is_declaring && text.is_notify(at) => Some(Effect::Notify),
                "pg_notify" if is_call => Some(Effect::Notify),
                "temp" | "temporary" if text.creates(at) => Some(Effect::TemporaryTable),
                "set_config" if is_call && text.computes_name(at) => Some(Effect::ComputedSetting),
                "now" | "transaction_timestamp" if is_call => Some(Effect::StartTime),
                _ if is_call && name.starts_with("dblink") => Some(Effect::Dblink),
                _ => text.is(at, START_KEYWORDS).then_some(Effect::StartTime),
            });
            // In `INSERT INTO name (…)`, the name is a table.
            if is_call && !text.follows(at, &["into"]) {
                self.calls.insert(name);
            }
        }
    }
}

struct Text<'a> {
    sql: &'a str,
    tokens: Vec<Token>,
}

impl<'a> Text<'a> {
    fn new(sql: &'a str) -> Self {
        let mut tokens = Vec::new();
        // A piece of dynamic SQL may end inside a string. The tokens before that still count.
        let _ = lexer::scan(sql, |token| tokens.push(token));
        Self { sql, tokens }
    }

    fn is(&self, at: usize, words: &[&str]) -> bool {
        let token = self.tokens.get(at);
        token.is_some_and(|token| words.iter().any(|word| token.is_word(self.sql, word)))
    }

    fn has(&self, at: usize, symbol: char) -> bool {
        self.tokens.get(at).is_some_and(|t| t.is_symbol(symbol))
    }

    fn follows(&self, at: usize, words: &[&str]) -> bool {
        at > 0 && self.is(at - 1, words)
    }

    /// Whether the word NOTIFY is the command, and not a column or a variable.
    fn is_notify(&self, at: usize) -> bool {
        let starts = at == 0
            || self.has(at - 1, ';')
            || self.has(at - 1, '(') && self.follows(at - 1, BEFORE_STATEMENT)
            || self.follows(at, BEFORE_STATEMENT);
        let has_channel = match self.tokens.get(at + 1).map(|token| token.kind) {
            Some(TokenKind::Word) => !self.is(at + 1, &["else", "end", "when"]),
            Some(TokenKind::QuotedIdentifier | TokenKind::Symbol('%')) => true,
            Some(_) => false,
            // In dynamic SQL, the channel is appended.
            None => self.sql.ends_with(' '),
        };
        starts && has_channel
    }

    /// Whether the word TEMP makes a new object temporary.
    fn creates(&self, at: usize) -> bool {
        self.follows(at, &["create", "replace", "global", "local", "into"])
            && self.is(at + 1, &["table", "view", "sequence"])
    }

    /// Whether a call of `set_config` computes the name, and may outlast the transaction.
    fn computes_name(&self, at: usize) -> bool {
        let first = self.tokens.get(at + 2);
        let is_constant = first.is_some_and(|token| token.kind == TokenKind::Text)
            && (self.has(at + 3, ',') || self.has(at + 3, ':') && self.has(at + 6, ','));
        let depth = self.tokens[at].depth;
        let end = (at + 2..self.tokens.len()).find(|&end| self.tokens[end].depth == depth);
        let is_local = end.is_some_and(|end| self.has(end - 2, ',') && self.is(end - 1, &["true"]));
        !is_constant && !is_local
    }

    /// Whether this piece of dynamic SQL starts a SET whose name is filled in or appended.
    fn sets_computed_name(&self) -> bool {
        if !self.is(0, &["set"]) || self.is(1, &["local", "role", "constraints"]) {
            return false;
        }
        let is_end = |at: &usize| self.has(*at, '=') || self.is(*at, &["to"]);
        let end = (1..self.tokens.len()).find(is_end);
        // A leading space suggests the middle of an UPDATE.
        !self.sql.starts_with(' ') && end.is_none_or(|end| (1..end).any(|at| self.has(at, '%')))
    }
}

/// The text inside a string constant.
fn unquoted(constant: &str) -> String {
    if let Some(length) = constant.strip_prefix('$').and_then(|rest| rest.find('$')) {
        return constant[length + 2..constant.len() - length - 2].to_owned();
    }
    let start = constant.find('\'').map_or(0, |quote| quote + 1);
    constant[start..constant.len() - 1].replace("''", "'")
}

#[cfg(test)]
mod tests {
    use super::{Effect::*, *};

    #[test]
    fn effects_are_found_in_static_and_dynamic_sql() {
        for (text, effect) in [
            ("BEGIN NOTIFY jobs; END", Notify),
            ("IF a THEN notify \"Jobs\", 'x'; END IF", Notify),
            ("ON INSERT TO t DO ( NOTIFY a; SELECT 1; )", Notify),
            ("SELECT pg_catalog.pg_notify('a', 'b')", Notify),
            ("EXECUTE 'NOTIFY ' || channel", Notify),
            ("q := format($q$NOTIFY %I$q$, c); EXECUTE q", Notify),
            ("CREATE LOCAL TEMPORARY TABLE t (a int)", TemporaryTable),
            ("EXECUTE 'create temp table t (' || c", TemporaryTable),
            ("PERFORM dblink_exec('a', 'b')", Dblink),
            ("set_config('app.' || k, v, false)", ComputedSetting),
            ("set_config(k, f(v, true), is_local)", ComputedSetting),
            ("EXECUTE format('SET app.%I = %L', k, v)", ComputedSetting),
            ("EXECUTE 'SET ' || k || ' TO 1'", ComputedSetting),
            ("NEW.at := now()", StartTime),
            ("CURRENT_TIMESTAMP", StartTime),
        ] {
            assert_eq!(Body::of(text).effects, [effect].into(), "{text}");
        }
    }

    #[test]
    fn columns_variables_comments_and_messages_have_no_effects() {
        for text in [
            "DECLARE a int; notify boolean; BEGIN notify := true; END",
            "INSERT INTO users (notify, temp, now) VALUES (NEW.notify, 1, 2)",
            "SELECT CASE WHEN a THEN notify ELSE b END, 1 INTO temp FROM t",
            "-- NOTIFY jobs\nRAISE 'notify someone now()'",
            "set_config('app.user', v, false), set_config('a.b'::text, v, false)",
            "set_config('app.' || k, v, true)",
            "EXECUTE format('SET app.user = %L', v); EXECUTE 'SET LOCAL ' || k",
            "EXECUTE 'UPDATE ' || t || ' SET ' || c || ' = 1'",
            "clock_timestamp()",
            "set_config",
            "",
        ] {
            assert_eq!(Body::of(text).effects, [].into(), "{text}");
        }
    }
}
