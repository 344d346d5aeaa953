//! Recognizes queries that cannot write, which are the most common in ordinary requests.

use accede_rm_agent::proxied::{Token, scan};

/// The keywords and built-in functions that may precede a parenthesis in a read-only query.
const BEFORE_PARENTHESIS: &str = "select from join on using where having by and or not in any all \
    exists as when then else union over filter cast coalesce nullif count sum min max avg lower upper";

/// Words that mark a write or a lock.
const WRITES: &str = "insert update delete merge share into";

/// Whether the SQL certainly does not write. Mistaking a read for a write only costs a round trip.
pub(crate) fn only_reads(sql: &[u8]) -> bool {
    let sql = String::from_utf8_lossy(sql);
    let is_among =
        |token: Token<'_>, words: &str| words.split(' ').any(|word| super::is_word(token, word));
    let (mut previous, mut reads) = ([Token::End; 2], true);
    let is_readable = scan(&sql, |token| {
        reads &= match (previous, token) {
            ([_, Token::End], _) => is_among(token, "select"),
            ([Token::Other("."), _], Token::Other("(")) => false,
            ([_, name], Token::Other("(")) => {
                super::name_of(name).is_none() || is_among(name, BEFORE_PARENTHESIS)
            }
            _ => !is_among(token, WRITES),
        };
        previous = [previous[1], token];
    });
    is_readable && reads
}
