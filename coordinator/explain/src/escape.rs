//! Escapes untrusted text, so that it cannot control a terminal or forge a line of output.

use std::borrow::Cow;

/// Returns whether a character controls the display instead of being shown: it is a control
/// character, separates lines, or reorders the text around it.
pub fn steers(one: char) -> bool {
    one.is_control() || matches!(one, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the text as one line, replacing each character that [`steers`] the display with an
/// escape such as `\n` or `\u{1b}`.
pub fn line(text: &str) -> Cow<'_, str> {
    replace(text, steers, |one| one.escape_default().to_string())
}

/// Like [`line()`], but keeps line feeds and tabs.
pub fn lines(text: &str) -> Cow<'_, str> {
    let is_escaped = |one| steers(one) && !matches!(one, '\n' | '\t');
    replace(text, is_escaped, |one| one.escape_default().to_string())
}

/// Escapes the characters that are legal in a JSON string but for which [`steers`] is true. The
/// decoded value is unchanged.
pub fn json(text: &str) -> Cow<'_, str> {
    let is_escaped = |one| steers(one) && one > ' ';
    replace(text, is_escaped, |one| format!("\\u{:04x}", u32::from(one)))
}

fn replace(text: &str, is_escaped: fn(char) -> bool, escape: fn(char) -> String) -> Cow<'_, str> {
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for one in text.chars() {
        match is_escaped(one) {
            true => shown.push_str(&escape(one)),
            false => shown.push(one),
        }
    }
    Cow::Owned(shown)
}
