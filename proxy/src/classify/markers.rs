//! Finds the keywords and function calls, anywhere in a statement, that affect its classification.

use accede_rm_agent::proxied::{Mode, Token, is_irreversible, scan};

use super::{is_word, name_of};

/// The dblink functions that run SQL in another database, where it commits immediately.
pub(crate) const REMOTE: &[&str] = &["dblink", "dblink_exec", "dblink_open", "dblink_send_query"];

#[derive(Default)]
pub(super) struct Markers<'a> {
    /// The last tokens, the newest first.
    previous: [Option<Token<'a>>; 4],
    /// The name of a function or command in the statement whose effect a rollback cannot undo.
    pub(super) irreversible: Option<String>,
    /// The value that the statement passes to `set_config('accede.xid', …)`.
    pub(super) sets_xid: Option<&'a str>,
    pub(super) isolation: Option<&'static str>,
    /// The statement contains INSERT, UPDATE or DELETE.
    pub(super) writes: bool,
    /// The statement contains FOR UPDATE or a weaker locking clause.
    pub(super) locks: bool,
    pub(super) has_exists: bool,
    /// The statement contains CONCURRENTLY.
    pub(super) is_concurrent: bool,
    /// The statement contains IN, ANY or OR.
    pub(super) has_list: bool,
}

impl<'a> Markers<'a> {
    pub(super) fn push(&mut self, token: Token<'a>, mode: Mode) {
        match token {
            Token::Word(word) => self.word(word),
            Token::Other("(") => self.call(mode),
            Token::Other(value) => self.argument(value, mode),
            Token::End => {}
        }
        self.previous.rotate_right(1);
        self.previous[0] = Some(token);
    }

    /// Scans a token of a DO statement, if the token is the quoted body.
    pub(super) fn push_body(&mut self, text: &'a str, mode: Mode) {
        let quote = match text.strip_prefix('$').and_then(|rest| rest.find('$')) {
            Some(length) => &text[..length + 2],
            None => "'",
        };
        let Some(body) = text
            .strip_prefix(quote)
            .and_then(|rest| rest.strip_suffix(quote))
        else {
            return;
        };
        let mut inner = Markers::default();
        scan(body, |token| {
            let starts = inner.follows(0, &["begin", "then", "else", "loop"])
                || matches!(inner.previous[0], Some(Token::End | Token::Other(";")));
            if starts && is_word(token, "notify") {
                inner.irreversible = Some("NOTIFY".to_owned());
            }
            inner.push(token, mode);
        });
        self.irreversible = self.irreversible.take().or(inner.irreversible);
    }

    fn follows(&self, distance: usize, words: &[&str]) -> bool {
        let token = self.previous[distance];
        token.is_some_and(|token| words.iter().any(|word| is_word(token, word)))
    }

    fn word(&mut self, word: &str) {
        let is = |words: &[&str]| words.iter().any(|known| word.eq_ignore_ascii_case(known));
        if is(&["update", "share"]) && self.follows(0, &["for", "key"]) {
            self.locks = true;
        } else if self.follows(0, &["level"]) {
            let levels = ["SERIALIZABLE", "REPEATABLE READ"];
            let is_level = |level: &&str| is(&[level.trim_end_matches(" READ")]);
            self.isolation = levels.into_iter().find(is_level);
        } else if self.follows(1, &["level"]) && self.follows(0, &["read"]) {
            let levels = ["READ COMMITTED", "READ UNCOMMITTED"];
            let is_level = |level: &&str| is(&[level.trim_start_matches("READ ")]);
            self.isolation = levels.into_iter().find(is_level);
        }
        self.writes |= is(&["insert", "update", "delete"]) && !self.follows(0, &["for", "key"]);
        self.has_exists |= is(&["exists"]);
        self.is_concurrent |= is(&["concurrently"]);
        self.has_list |= is(&["in", "any", "or"]);
    }

    fn call(&mut self, mode: Mode) {
        let name = match self.previous[0] {
            // In `INSERT INTO lo_items (…)`, the name is a table, not a function.
            _ if self.names_table() => return,
            token => token.and_then(name_of).unwrap_or_default(),
        };
        let is_refused = match mode {
            _ if REMOTE.contains(&&*name) => true,
            Mode::At => is_irreversible(&name),
            Mode::Xa => name == "pg_notify",
        };
        if is_refused {
            self.irreversible
                .get_or_insert(format!("the function {name}"));
        }
    }

    /// Whether the last token, with its schema, follows a word that introduces a table.
    fn names_table(&self) -> bool {
        let distance = match self.previous[1] {
            Some(Token::Other(".")) => 3,
            _ => 1,
        };
        self.follows(distance, &["into", "copy"])
    }

    fn argument(&mut self, value: &'a str, mode: Mode) {
        let [Some(Token::Other(",")), Some(Token::Other(name)), ..] = self.previous else {
            return;
        };
        if self.follows(3, &["set_config"]) && name.eq_ignore_ascii_case("'accede.xid'") {
            self.sets_xid = Some(match value.starts_with('\'') {
                // The value is not a literal, so it may be empty or an XID. Assume that it is empty
                // only in AT mode, where the capture would refuse writes under an XID that was set
                // in this way.
                false if mode == Mode::At => "",
                _ => value.trim_matches('\''),
            });
        }
    }
}
