//! Keeps `ROW_COUNT()` true, although the proxy sends statements of its own between the client's.

use accede_proxy_wire::mysql::Error;
use accede_rm_agent::proxied::{Token, mysql::scan};

/// What the proxy knows of the value that `ROW_COUNT()` must return.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum RowCount {
    /// The latest statement was simply relayed.
    #[default]
    Untracked,
    /// The server still has this count of an ordinary write.
    Current(i64),
    /// The proxy has sent other statements since the ordinary write with this count.
    Overwritten(i64),
    /// The agent has run the latest statement.
    Lost,
}

impl RowCount {
    /// Precedes a statement of the proxy's own.
    pub(super) fn overwrite(&mut self) {
        if let Self::Current(count) = *self {
            *self = Self::Overwritten(count);
        }
    }

    /// The text to run instead of the client's, if that would get a wrong count.
    pub(super) fn substitute(self, sql: &[u8]) -> Result<Option<String>, Error> {
        let count = match self {
            Self::Untracked | Self::Current(_) => return Ok(None),
            _ if !mentions_call(sql) => return Ok(None),
            Self::Overwritten(count) => Some(count),
            Self::Lost => None,
        };
        match count.and_then(|count| with_count(str::from_utf8(sql).ok()?, count)) {
            Some(text) => Ok((text.as_bytes() != sql).then_some(text)),
            None => Err(Error::unsupported(
                "ROW_COUNT() would count the rows of the proxy's own statements; use the row count \
                 that the driver reports",
            )),
        }
    }
}

fn mentions_call(sql: &[u8]) -> bool {
    const NAME: &[u8] = b"row_count";
    sql.windows(NAME.len()).enumerate().any(|(at, text)| {
        text.eq_ignore_ascii_case(NAME)
            && sql[at + NAME.len()..].trim_ascii_start().starts_with(b"(")
    })
}

/// Replaces the calls in the text's first statement. `None` if the text cannot be read.
fn with_count(sql: &str, count: i64) -> Option<String> {
    let (mut tokens, mut has_ended) = (Vec::new(), false);
    let scanned = scan(sql, |token, span, depth| {
        has_ended |= token == Token::End;
        tokens.extend((!has_ended).then_some((span, depth)));
    });
    scanned.ok()?;
    let is = |index: usize, words: &[&str]| {
        let text = tokens.get(index).map_or("", |(span, _)| &sql[span.clone()]);
        words.iter().any(|word| text.eq_ignore_ascii_case(word))
    };
    let mut text = sql.to_owned();
    // A routine or a view that is being defined makes its calls later.
    let end = if is(0, &["create", "alter"]) {
        0
    } else {
        tokens.len()
    };
    for at in (1..end).rev() {
        if is(at, &["row_count"]) && is(at + 1, &["("]) && is(at + 2, &[")"]) && !is(at - 1, &["."])
        {
            let call = tokens[at].0.start..tokens[at + 2].0.end;
            let mut value = format!("CAST({count} AS SIGNED)");
            let is_column = is(0, &["select"]) && tokens[at].1 == 0 && is(at - 1, &["select", ","]);
            if is_column && is(at + 3, &["", ",", "from", "limit"]) {
                value += &format!(" AS `{}`", sql[call.clone()].replace('`', "``"));
            }
            text.replace_range(call, &value);
        }
    }
    Some(text)
}
