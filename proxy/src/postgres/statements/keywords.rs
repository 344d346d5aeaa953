//! Finds the keywords, anywhere in a statement, that show how it reads or writes rows.

use accede_rm_agent::proxied::Token;

/// The keywords and built-in functions that may precede a parenthesis in a read-only query.
pub(crate) const BEFORE_PARENTHESIS: &str = "select from join on using where having by and or not in any all \
    exists as when then else union over filter cast coalesce nullif count sum min max avg lower upper \
    now date_trunc extract greatest least";

#[derive(Default)]
pub(crate) struct Keywords<'a> {
    /// The last tokens, the newest first.
    previous: [Option<Token<'a>>; 4],
    /// The value that the statement passes to `set_config('accede.xid', …)`, as it is written.
    pub(crate) xid_argument: Option<&'a str>,
    /// The statement is a SELECT that certainly neither writes nor locks.
    pub(crate) only_reads: bool,
    /// The statement contains INSERT, UPDATE or DELETE.
    pub(crate) writes: bool,
    /// One of those or MERGE follows a parenthesis, as in a WITH query.
    pub(crate) has_inner_write: bool,
    pub(crate) has_exists: bool,
    /// The statement contains SKIP LOCKED.
    pub(crate) skips_locked: bool,
    /// The statement contains CONCURRENTLY.
    pub(crate) is_concurrent: bool,
    /// The statement contains IN, ANY, SOME or OR.
    pub(crate) has_list: bool,
    /// The statement contains USING, or a FROM other than that of DELETE FROM.
    pub(crate) has_source: bool,
}

impl<'a> Keywords<'a> {
    pub(super) fn push(&mut self, token: Token<'a>) {
        let [previous, second, third, fourth] = self.previous;
        match (token, previous) {
            (Token::Word(word), _) => self.word(word),
            (Token::Other("("), Some(name)) if self.only_reads => {
                self.only_reads = second != Some(Token::Other("."))
                    && (name.is(BEFORE_PARENTHESIS) || name.name().is_none());
            }
            (Token::Other(value), Some(Token::Other(",")))
                if second.is_some_and(|name| name.text().eq_ignore_ascii_case("'accede.xid'"))
                    && fourth.is_some_and(|function| function.is("set_config")) =>
            {
                self.xid_argument = Some(value);
            }
            _ => {}
        }
        self.previous = [Some(token), previous, second, third];
    }

    fn word(&mut self, word: &str) {
        let is = |words: &[&str]| words.iter().any(|known| word.eq_ignore_ascii_case(known));
        let previous = self.previous[0].unwrap_or(Token::End);
        if is(&["insert", "update", "delete", "merge"]) {
            self.only_reads = false;
            self.writes |= !is(&["merge"]) && !previous.is("for key");
            self.has_inner_write |= matches!(previous, Token::Other("(" | ")"));
        }
        self.only_reads |= self.previous[0].is_none() && is(&["select"]);
        self.only_reads &= !is(&["share", "into"]);
        self.has_exists |= is(&["exists"]);
        self.skips_locked |= is(&["locked"]) && previous.is("skip");
        self.is_concurrent |= is(&["concurrently"]);
        self.has_source |= is(&["from", "using"]) && !previous.is("delete");
        self.has_list |= is(&["in", "any", "some", "or"]);
    }
}
