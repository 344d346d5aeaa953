//! Tells what a text does from the first words of its statements. It parses nothing else.

use accede_proxy_wire::{ErrorResponse, Statement, codes};
use accede_rm_agent::proxied::{Mode, Token, is_irreversible, scan};

/// Enough for `ROLLBACK TRANSACTION AND NO CHAIN` and `SET SESSION accede.xid TO '…'`.
const FIRST_TOKENS: usize = 8;

/// Statements whose changes are rows, which the capture sees.
const WORK: &[&str] = &[
    "select", "insert", "update", "delete", "with", "values", "table", "merge", "call", "do",
    "explain", "execute", "prepare", "declare", "fetch", "move",
];

/// Statements that change nothing that a rollback would have to undo.
const NEUTRAL: &[&str] = &[
    "set",
    "reset",
    "show",
    "savepoint",
    "release",
    "lock",
    "close",
    "listen",
    "unlisten",
    "discard",
    "load",
    "vacuum",
    "analyze",
    "analyse",
    "checkpoint",
];

/// Classifies the text of a Query or a Parse message.
#[must_use]
pub fn classify(sql: &[u8], mode: Mode) -> Statement {
    let sql = String::from_utf8_lossy(sql);
    let (mut whole, mut current) = (None, Start::default());
    let mut add = |start: Start<'_>| {
        if start.length > 0 {
            let next = start.classify(mode);
            whole = Some(match whole.take() {
                Some(earlier) => combine(earlier, next),
                None => next,
            });
        }
    };
    let is_readable = scan(&sql, |token| match token {
        Token::End => add(std::mem::take(&mut current)),
        token => current.push(token, mode),
    });
    add(current);
    match whole {
        // The part that could not be read may hold further statements.
        _ if !is_readable && sql.trim_end_matches([';', ' ', '\n']).contains(';') => {
            Statement::HiddenEnd(refusal(
                "this text is malformed or uses a U& identifier, so the proxy cannot tell its \
                 statements apart; send them one at a time",
            ))
        }
        Some(statement) => statement,
        None if is_readable => Statement::Neutral,
        None => Statement::Work,
    }
}

/// The beginning of one statement.
struct Start<'a> {
    tokens: [Token<'a>; FIRST_TOKENS],
    length: usize,
    previous: Token<'a>,
    /// A function that it calls, whose effect would outlast a rollback.
    irreversible: Option<&'a str>,
}

impl Default for Start<'_> {
    fn default() -> Self {
        Self {
            tokens: [Token::End; FIRST_TOKENS],
            length: 0,
            previous: Token::End,
            irreversible: None,
        }
    }
}

impl<'a> Start<'a> {
    fn push(&mut self, token: Token<'a>, mode: Mode) {
        if let Some(slot) = self.tokens.get_mut(self.length) {
            *slot = token;
        }
        self.length += 1;
        if let (Token::Word(name), Token::Other("(")) = (self.previous, token) {
            let is_refused = match mode {
                Mode::At => is_irreversible(&name.to_ascii_lowercase()),
                Mode::Xa => name.eq_ignore_ascii_case("pg_notify"),
            };
            self.irreversible = self.irreversible.or(is_refused.then_some(name));
        }
        // In `INSERT INTO lo_items (…)`, the name is a table's.
        self.previous = match is_word(self.previous, "into") || is_word(self.previous, "copy") {
            true => Token::End,
            false => token,
        };
    }

    fn is(&self, index: usize, words: &[&str]) -> bool {
        words.iter().any(|word| is_word(self.tokens[index], word))
    }

    fn classify(&self, mode: Mode) -> Statement {
        if let Some(function) = self.irreversible {
            return irreversible(&format!("the function {function}"));
        }
        let Token::Word(first) = self.tokens[0] else {
            return Statement::Work;
        };
        if self.is(0, &["prepare"]) && self.is(1, &["transaction"]) {
            hidden_end("PREPARE TRANSACTION")
        } else if self.is(0, WORK) || self.creates_temporary() {
            Statement::Work
        } else if self.is(0, &["begin", "start"]) {
            Statement::Begin
        } else if self.is(0, &["commit", "end", "rollback", "abort"]) {
            self.end()
        } else if self.is(0, NEUTRAL) {
            self.sets_xid().unwrap_or(Statement::Neutral)
        } else if self.is(0, &["copy"]) {
            Statement::Copy
        } else if self.is(0, &["deallocate"]) {
            self.deallocate()
        } else if mode == Mode::Xa && !self.is(0, &["notify"]) {
            Statement::Work
        } else {
            let first: String = first.chars().take(20).collect();
            irreversible(&first.to_uppercase())
        }
    }

    fn creates_temporary(&self) -> bool {
        let at = if self.is(1, &["local", "global"]) {
            2
        } else {
            1
        };
        self.is(0, &["create"]) && self.is(at, &["temp", "temporary"])
    }

    fn end(&self) -> Statement {
        let at = if self.is(1, &["work", "transaction"]) {
            2
        } else {
            1
        };
        if self.is(at, &["to"]) {
            Statement::RollbackTo
        } else if self.is(at, &["prepared"]) {
            hidden_end("finishing a prepared transaction")
        } else if self.is(at + 1, &["chain"]) {
            hidden_end("AND CHAIN")
        } else if self.is(0, &["commit", "end"]) {
            Statement::Commit
        } else {
            Statement::Rollback
        }
    }

    fn deallocate(&self) -> Statement {
        let name = match self.tokens[(self.length - 1).min(2)] {
            word if is_word(word, "all") => return Statement::Deallocate(None),
            Token::Word(name) => name.to_ascii_lowercase(),
            Token::Other(quoted) => quoted.trim_matches('"').replace("\"\"", "\""),
            Token::End => String::new(),
        };
        Statement::Deallocate(Some(name.into_bytes().into()))
    }

    /// `SET LOCAL` and the value `required` are meant for the server.
    fn sets_xid(&self) -> Option<Statement> {
        let at = if self.is(1, &["session"]) { 2 } else { 1 };
        let rest = match self.tokens.get(at..self.length.min(FIRST_TOKENS))? {
            [schema, Token::Other("."), name, rest @ ..]
                if is_word(*schema, "accede") && is_word(*name, "xid") =>
            {
                rest
            }
            [Token::Other("\"accede.xid\""), rest @ ..] => rest,
            _ => return None,
        };
        let value = match rest {
            _ if !self.is(0, &["set", "reset"]) => return None,
            [] if self.is(0, &["reset"]) => "",
            [_, value] if is_word(*value, "default") => "",
            [_, Token::Word(value) | Token::Other(value)] => value.trim_matches('\''),
            _ => "?",
        };
        Some(match (value, value.parse()) {
            ("required", _) => return None,
            ("", _) => Statement::SetXid(None),
            (_, Ok(xid)) => Statement::SetXid(Some(xid)),
            (_, Err(error)) => Statement::Invalid(ErrorResponse::new(
                codes::INVALID_PARAMETER_VALUE,
                &format!("invalid value for accede.xid: {error}"),
            )),
        })
    }
}

fn is_word(token: Token<'_>, word: &str) -> bool {
    matches!(token, Token::Word(found) if found.eq_ignore_ascii_case(word))
}

/// What two statements do in one text. The proxy can step in only before and after the whole text.
fn combine(first: Statement, second: Statement) -> Statement {
    use Statement::*;
    match (first, second) {
        (refused @ Invalid(_), _) | (_, refused @ Invalid(_)) => refused,
        (SetXid(_), _) | (_, SetXid(_)) => Invalid(refusal(
            "SET accede.xid cannot share a text with other statements; send it on its own",
        )),
        (refused @ HiddenEnd(_), _) | (_, refused @ HiddenEnd(_)) => refused,
        (control @ (Begin | RollbackTo), Neutral | Deallocate(_)) => control,
        (Begin | Commit | Rollback | RollbackTo, _)
        | (_, Begin | Commit | Rollback | RollbackTo) => HiddenEnd(refusal(
            "BEGIN, COMMIT and ROLLBACK cannot share a text with other statements in a global \
                 transaction; send each on its own",
        )),
        (refused @ Irreversible(_), _) | (_, refused @ Irreversible(_)) => refused,
        (Copy, _) | (_, Copy) => Copy,
        (Work, _) | (_, Work) => Work,
        _ => Neutral,
    }
}

fn refusal(message: &str) -> ErrorResponse {
    ErrorResponse::new(codes::FEATURE_NOT_SUPPORTED, message)
}

fn irreversible(what: &str) -> Statement {
    Statement::Irreversible(refusal(&format!(
        "{what} cannot be undone, so it cannot run inside a global transaction; run it outside"
    )))
}

fn hidden_end(what: &str) -> Statement {
    Statement::HiddenEnd(refusal(&format!(
        "{what} is not supported inside a global transaction; end the local transaction with a \
         plain COMMIT or ROLLBACK"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(sql: &str, mode: Mode) -> String {
        let kind = format!("{:?}", classify(sql.as_bytes(), mode));
        let is_refusal = kind.contains("ErrorResponse");
        kind.split(|c| is_refusal && c == '(')
            .next()
            .expect("a name")
            .to_owned()
    }

    #[test]
    fn texts_are_classified_by_their_first_words() {
        let cases: &[(&str, &[&str])] = &[
            (
                "Work",
                &[
                    "select 1",
                    "(SELECT 1)",
                    "/* COMMIT; */ UPDATE t SET a = ';COMMIT';",
                    "DO $$ BEGIN COMMIT; END $$",
                    "SAVEPOINT a; DELETE FROM t",
                    "CREATE TEMP TABLE t ()",
                    "INSERT INTO lo_items (a) VALUES (1)",
                    "SELECT 'open",
                    "SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;",
                    "SELECT U&\"a\";",
                ],
            ),
            (
                "Copy",
                &["COPY t (a) FROM STDIN", "SELECT 1; copy t from stdin"],
            ),
            (
                "Neutral",
                &[
                    "",
                    " ; -- ping",
                    "SET LOCAL accede.xid = ''",
                    "SET accede.xid = required",
                    "SHOW accede.xid",
                    "RESET ALL",
                    "LOCK t",
                ],
            ),
            (
                "Begin",
                &[
                    "begin",
                    "START TRANSACTION READ ONLY",
                    "BEGIN; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
                ],
            ),
            (
                "Commit",
                &[
                    "COMMIT;",
                    "end work",
                    "COMMIT AND NO CHAIN",
                    "-- now\ncommit",
                ],
            ),
            ("Rollback", &["ROLLBACK", "abort transaction"]),
            (
                "RollbackTo",
                &["ROLLBACK TO a", "ROLLBACK WORK TO SAVEPOINT a; RELEASE a"],
            ),
            (
                "Deallocate(None)",
                &["DEALLOCATE ALL", "deallocate prepare all"],
            ),
            (
                "Deallocate(Some([115]))",
                &["DEALLOCATE S", "DEALLOCATE PREPARE \"s\""],
            ),
            (
                "SetXid(None)",
                &[
                    "SET accede.xid = ''",
                    "RESET accede.xid",
                    "set accede.xid to default",
                ],
            ),
            (
                "SetXid(Some(Xid(000c1f40a2e00001)))",
                &[
                    "SET accede.xid = '000c1f40a2e00001'",
                    "/* app */ set session \"accede.xid\" to '000C1F40A2E00001'; /* trace */",
                ],
            ),
            (
                "Invalid",
                &[
                    "SET accede.xid = 'abc'",
                    "SET accede.xid = $1",
                    "SET accede.xid = ''; SELECT 1",
                    "SET accede.xid",
                ],
            ),
            (
                "HiddenEnd",
                &[
                    "COMMIT AND CHAIN",
                    "ROLLBACK WORK AND CHAIN",
                    "PREPARE TRANSACTION 'a'",
                    "COMMIT PREPARED 'a'",
                    "BEGIN; DELETE FROM t",
                    "DELETE FROM t; COMMIT",
                    "ROLLBACK TO a; DELETE FROM t",
                    "SELECT U&\"a\"; COMMIT",
                ],
            ),
            (
                "Irreversible",
                &[
                    "TRUNCATE t",
                    "SELECT 1; CREATE TABLE t ()",
                    "NOTIFY a",
                    "SELECT pg_catalog.SETVAL ('s', 1)",
                ],
            ),
        ];
        for (expected, texts) in cases {
            for sql in *texts {
                assert_eq!(kind(sql, Mode::At), *expected, "{sql}");
            }
        }
    }

    #[test]
    fn xa_takes_everything_but_notifications() {
        for (sql, expected) in [
            ("TRUNCATE t", "Work"),
            ("SELECT lo_create(0)", "Work"),
            ("NOTIFY a", "Irreversible"),
            ("SELECT pg_notify('a', '')", "Irreversible"),
        ] {
            assert_eq!(kind(sql, Mode::Xa), expected, "{sql}");
        }
    }
}
