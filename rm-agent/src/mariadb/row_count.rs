//! Replaces the calls of `ROW_COUNT()` that would count the rows of Accede's own statements.

use crate::at::mysql::lexer;

/// Whether a text may call the function.
#[must_use]
pub fn mentions_row_count(sql: &[u8]) -> bool {
    const NAME: &[u8] = b"row_count";
    sql.windows(NAME.len()).enumerate().any(|(at, text)| {
        text.eq_ignore_ascii_case(NAME)
            && sql[at + NAME.len()..].trim_ascii_start().starts_with(b"(")
    })
}

/// Replaces the calls in the text's first statement. `None` if the text cannot be read.
#[must_use]
pub fn with_row_count(sql: &str, count: i64) -> Option<String> {
    let (mut tokens, mut has_ended) = (Vec::new(), false);
    let scanned = lexer::scan(sql, |token| {
        has_ended |= token.is_symbol(';');
        tokens.extend((!has_ended).then_some((token.span, token.depth)));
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
