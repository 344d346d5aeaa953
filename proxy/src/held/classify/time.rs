//! Makes `now()` and its synonyms return the start of the local transaction. On a held session,
//! they would stand still at the start of the first one.

use std::ops::Range;

use accede_rm_agent::proxied::Token;
use bytes::Bytes;

use super::{Source, Tokens, text_of};

const START: &str = "pg_catalog.current_setting('accede.now')::timestamptz";

/// The keywords for the current time, and their types.
const KEYWORDS: [(&str, &str); 5] = [
    ("current_timestamp", "timestamptz"),
    ("localtimestamp", "timestamp"),
    ("current_date", "date"),
    ("current_time", "timetz"),
    ("localtime", "time"),
];

/// Returns the statement in `span` with its calls replaced, if it has any.
pub(super) fn rewrite(source: Source<'_>, span: Range<usize>, tokens: Tokens<'_>) -> Option<Bytes> {
    let (mut output, mut copied) = (Vec::new(), span.start);
    // For each open parenthesis, whether it is in a list of result columns.
    let mut lists = vec![false];
    for index in 0..tokens.0.len() {
        match tokens.at(index) {
            Token::Other("(") => lists.push(false),
            Token::Other(")") => drop(lists.pop()),
            Token::Word(_) if tokens.is(index, "select returning from where group order") => {
                if let Some(list) = lists.last_mut() {
                    *list = tokens.is(index, "select returning");
                }
            }
            _ => {}
        }
        let Some((call, kind)) = call_at(tokens, index) else {
            continue;
        };
        let (before, after) = (call.start.wrapping_sub(1), tokens.from(call.end));
        let ends_column = after.at(0) == Token::End
            || [",", ")", ":"].contains(&text_of(after.at(0)))
            || after.is(
                0,
                "from union except intersect where group order limit for into",
            );
        let is_column = lists.last() == Some(&true)
            && ends_column
            && (tokens.is(before, "select returning distinct") || tokens.is_symbol(before, ","));
        let name = text_of(tokens.at(index)).to_ascii_lowercase();
        // Only a subquery keeps the column's name, but the planner cannot see its value. The CAST is
        // also valid where the call is in FROM.
        let replacement = match is_column {
            true => format!("(SELECT CAST({START} AS {kind}) AS \"{name}\")"),
            false => format!("CAST({START} AS {kind})"),
        };
        let replaced = source.span(&tokens.0[call]);
        if replaced.start < copied {
            continue;
        }
        output.extend_from_slice(&source.bytes[copied..replaced.start]);
        output.extend_from_slice(replacement.as_bytes());
        copied = replaced.end;
    }
    (!output.is_empty()).then(|| [&output, &source.bytes[copied..span.end]].concat().into())
}

/// The tokens of the call whose name is at `index`, and the type of its result.
fn call_at(tokens: Tokens<'_>, index: usize) -> Option<(Range<usize>, String)> {
    let Token::Word(word) = tokens.at(index) else {
        return None;
    };
    let before = |distance: usize| index.wrapping_sub(distance);
    let is_qualified = tokens.is_symbol(before(1), ".");
    if tokens.is(index, "now transaction_timestamp")
        && tokens.is_symbol(index + 1, "(")
        && tokens.is_symbol(index + 2, ")")
    {
        let start = match is_qualified {
            true => Some(before(2)).filter(|schema| tokens.is(*schema, "pg_catalog"))?,
            false => index,
        };
        return Some((start..index + 3, "timestamptz".to_owned()));
    }
    let (_, kind) = KEYWORDS
        .iter()
        .find(|(keyword, _)| word.eq_ignore_ascii_case(keyword))?;
    if is_qualified || tokens.is(before(1), "as") {
        return None;
    }
    match tokens.is_symbol(index + 1, "(") && tokens.is_symbol(index + 3, ")") {
        true => Some((
            index..index + 4,
            format!("{kind}({})", text_of(tokens.at(index + 2))),
        )),
        false => Some((index..index + 1, (*kind).to_owned())),
    }
}
