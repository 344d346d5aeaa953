//! Finds what a statement or the body of a function does beyond reading rows, for the library, the
//! proxy's modes and `schema check` alike.
//!
//! It reads tokens only, so it misses SQL that a function assembles from single words.

mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use accede_writes::effects::{Advisory, Argument, Effects, Set};

use super::tokens::{Token, Tokens, scan};

/// The words after which a statement can start, in PL/pgSQL and in rules.
const BEFORE_STATEMENT: &str = "begin atomic then else loop do instead also";

/// The most tokens that a [`Reader`] keeps.
const MAX_TOKENS: usize = 1 << 18;

/// How many tokens around a word can decide its meaning. The columns of a temporary table, which
/// precede its ON COMMIT, need the most.
const CONTEXT: usize = 1 << 14;

/// What a text does by itself.
#[derive(Debug, Default)]
pub struct Body {
    /// Its effects.
    pub effects: Effects,
    /// Its changes of settings.
    pub sets: Vec<Set>,
    /// The names before a parenthesis, which include those of the functions that it calls.
    pub calls: BTreeSet<String>,
}

impl Body {
    /// Reads the body of a function, a rule or a default.
    pub fn of(text: &str) -> Self {
        let mut body = Self::default().with_code(text);
        for set in &body.sets {
            let is_for_session = matches!(&set.is_local, Argument::Constant(value) if ["false", "f", "off"].contains(&&**value));
            let names = if is_for_session {
                &mut body.effects.session_settings
            } else {
                &mut body.effects.local_settings
            };
            if let Argument::Constant(name) = &set.name {
                names.insert(name.clone());
            }
        }
        body
    }

    /// Adds procedural code, and the SQL in its strings.
    fn with_code(self, text: &str) -> Self {
        let Reader {
            mut body,
            has_dynamic_sql,
            ..
        } = Reader::of_code(self, text);
        let mut is_message = false;
        scan(text, |token| {
            is_message = token.is("raise") || is_message && token != Token::End;
            let Some(piece) = token.content().filter(|_| !is_message) else {
                return;
            };
            if !has_dynamic_sql {
                // Another function may run it, and following a setting in vain refuses nothing.
                return body
                    .sets
                    .extend(Reader::of_code(Self::default(), &piece).body.sets);
            }
            let inner = Reader::of_code(std::mem::take(&mut body), &piece);
            // A leading space suggests the middle of an UPDATE.
            let is_computed =
                !piece.starts_with(' ') && settings::has_computed_name(inner.tokens());
            body = inner.body;
            body.effects.computes_setting |= is_computed;
        });
        body
    }

    /// Notes a name before a parenthesis. `arguments` are the tokens after that.
    fn note_call(&mut self, name: String, arguments: Tokens<'_>) {
        let effects = &mut self.effects;
        let advisory = name
            .strip_prefix("pg_advisory_")
            .or(name.strip_prefix("pg_try_advisory_"));
        let (takes, releases) = match advisory.map(|call| call.trim_end_matches("_shared")) {
            Some("xact_lock") => (Some(Advisory::LockTransaction), None),
            Some("lock") => (Some(Advisory::LockSession), None),
            Some("unlock") => (None, Some(Advisory::Unlock)),
            Some("unlock_all") => (None, Some(Advisory::UnlockAll)),
            _ => (None, None),
        };
        effects.takes = effects.takes.max(takes);
        effects.releases = effects.releases.max(releases);
        match &*name {
            "pg_notify" => effects.notifies = true,
            "now" | "transaction_timestamp" => effects.reads_start_time = true,
            "dblink" | "dblink_exec" | "dblink_open" | "dblink_send_query" => {
                effects.remote = Some(name.clone());
            }
            "set_config" => {
                let set = settings::of_call(arguments);
                effects.computes_setting |= !matches!(set.name, Argument::Constant(_))
                    && set.is_local != settings::constant("true");
                self.sets.push(set);
            }
            _ => {}
        }
        self.calls.insert(name);
    }

    /// Notes what CREATE or SELECT INTO makes, if that is temporary. `tokens` follow the keyword.
    fn note_creation(&mut self, tokens: Tokens<'_>) {
        let persistence = tokens.skip("or").skip("replace").skip("local global");
        let mut name = persistence
            .skip("temp temporary")
            .skip("recursive")
            .skip("table view sequence");
        if name.is(0, "if") && name.is(1, "not") {
            name = name.from(3);
        }
        // The second place is for other objects, such as functions.
        let is_in_schema = |at| name.name(at).is_some_and(|schema| schema == "pg_temp");
        if !persistence.is(0, "temp temporary") && !is_in_schema(0) && !is_in_schema(1) {
            return;
        }
        let is_table = !is_in_schema(1);
        let effects = &mut self.effects;
        effects.creates_temporary = true;
        let end = name.0.iter().position(|token| token.is("create into"));
        let name = Tokens(&name.0[..end.unwrap_or(name.0.len())]);
        let is_on_commit = |at: &usize| name.is(*at, "on") && name.is(at + 1, "commit");
        let action = name
            .outermost()
            .find(is_on_commit)
            .map_or(Token::End, |at| name.at(at + 2));
        let table = name
            .name(if name.is_symbol(1, ".") { 2 } else { 0 })
            .filter(|_| is_table);
        if action.is("drop") {
            return effects.dropped_tables.extend(table);
        } else if action.is("delete") {
            effects.emptied_tables.extend(table.clone());
        }
        effects.kept_tables.extend(table);
    }
}

/// Reads one statement of any length, in bounded memory. Push its tokens, and then finish it.
#[derive(Debug, Default)]
pub struct Reader<'a> {
    /// What the statement does.
    pub body: Body,
    tokens: Vec<Token<'a>>,
    /// How many of `tokens` have been looked at.
    done: usize,
    is_abridged: bool,
    /// The text, if it is procedural code instead of one statement.
    code: Option<&'a str>,
    /// The code is between DECLARE and BEGIN, where a line starts with a variable's name.
    is_declaring: bool,
    has_dynamic_sql: bool,
}

impl<'a> Reader<'a> {
    fn of_code(body: Body, text: &'a str) -> Self {
        let mut reader = Self {
            body,
            code: Some(text),
            ..Self::default()
        };
        // A piece of dynamic SQL may end inside a string. The tokens before that still count.
        scan(text, |token| reader.push(token));
        reader.read_up_to(reader.tokens.len());
        reader
    }

    /// Adds the next token.
    pub fn push(&mut self, token: Token<'a>) {
        if self.tokens.len() == MAX_TOKENS {
            self.read_up_to(MAX_TOKENS - CONTEXT);
            self.tokens.drain(CONTEXT..self.done - CONTEXT);
            self.done = 2 * CONTEXT;
            self.is_abridged = true;
        }
        self.tokens.push(token);
    }

    /// Completes [`body`](Self::body), after the last token.
    pub fn finish(&mut self) {
        self.read_up_to(self.tokens.len());
        if self.tokens().is(0, "do") {
            for code in self.tokens.iter().filter_map(|token| token.content()) {
                self.body = std::mem::take(&mut self.body).with_code(&code);
            }
        }
    }

    /// The statement's tokens, without the middle if it [is abridged](Self::is_abridged).
    #[must_use]
    pub fn tokens(&self) -> Tokens<'_> {
        Tokens(&self.tokens)
    }

    /// Whether the statement has too many tokens to keep them all.
    #[must_use]
    pub fn is_abridged(&self) -> bool {
        self.is_abridged
    }

    fn read_up_to(&mut self, end: usize) {
        for index in std::mem::replace(&mut self.done, end)..end {
            match self.tokens[index] {
                Token::Word(word) => self.read_word(word, index),
                Token::Other("(") => self.read_call(index),
                _ => {}
            }
        }
    }

    fn read_call(&mut self, parenthesis: usize) {
        let tokens = Tokens(&self.tokens);
        // In `INSERT INTO name (…)`, the name is a table.
        let has_schema = tokens.before(parenthesis, 2) == Token::Other(".");
        let is_table = tokens
            .before(parenthesis, if has_schema { 4 } else { 2 })
            .is("into copy");
        if !is_table && let Some(name) = tokens.before(parenthesis, 1).name() {
            self.body.note_call(name, tokens.from(parenthesis + 1));
        }
    }

    fn read_word(&mut self, word: &str, index: usize) {
        let mut buffer = [0; "current_timestamp".len()];
        let Some(keyword) = buffer.get_mut(..word.len()) else {
            return;
        };
        keyword.copy_from_slice(word.as_bytes());
        keyword.make_ascii_lowercase();
        let tokens = Tokens(&self.tokens);
        let (previous, rest) = (tokens.before(index, 1), tokens.from(index + 1));
        match &*keyword {
            _ if previous == Token::Other(".") && !rest.is_symbol(0, "(") => {}
            b"declare" if self.starts_statement(index) || previous == Token::Other(">") => {
                self.is_declaring = !rest.is(1, "cursor");
            }
            b"do" => self.has_dynamic_sql |= self.starts_statement(index),
            b"begin" => self.is_declaring = false,
            b"execute" | b"spi_exec" | b"spi_exec_query" => self.has_dynamic_sql = true,
            b"notify" if self.starts_statement(index) => {
                self.body.effects.notifies |= self.has_name(rest);
            }
            b"set" | b"reset" if self.starts_statement(index) => {
                self.body
                    .sets
                    .extend(settings::of_statement(tokens.from(index)));
            }
            b"create" => self.body.note_creation(rest),
            // In procedural code, INTO usually names a variable.
            b"into" if self.code.is_some() && !rest.skip("local global").is(1, "table") => {}
            b"into" if !previous.is("insert merge") && !rest.is(1, "from") => {
                self.body.note_creation(rest)
            }
            b"for" => {
                self.body.effects.locks_rows |= rest.skip("no").skip("key").is(0, "update share");
            }
            b"insert" | b"update" | b"delete" | b"merge" if self.code.is_some() => {
                self.body.effects.writes_rows |= !previous.is("for key") && self.has_name(rest);
            }
            b"current_date" | b"current_time" | b"current_timestamp" | b"localtime"
            | b"localtimestamp" => {
                self.body.effects.reads_start_time = true;
            }
            _ => {}
        }
    }

    fn starts_statement(&self, index: usize) -> bool {
        let tokens = self.tokens();
        match tokens.before(index, 1) {
            _ if self.code.is_none() || self.is_declaring => index == 0,
            Token::End | Token::Other(";") => true,
            Token::Other("(") => tokens.before(index, 2).is(BEFORE_STATEMENT),
            previous => previous.is(BEFORE_STATEMENT),
        }
    }

    /// Whether a name follows a word, which makes that a command and not a column or a variable.
    fn has_name(&self, rest: Tokens<'_>) -> bool {
        match rest.0.first() {
            Some(Token::Other("%")) => true,
            Some(token) => token.name().is_some() && !token.is("else end when"),
            // In dynamic SQL, the name is appended.
            None => self.code.is_none_or(|code| code.ends_with(' ')),
        }
    }
}
