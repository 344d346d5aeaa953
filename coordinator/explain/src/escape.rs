//! Escapes untrusted text, so that it cannot control a terminal or forge a line of output.

use std::borrow::Cow;

/// Returns whether a character controls the display instead of being shown: it is a control
/// character, separates lines, or reorders the text around it.
pub fn steers(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the text as one line, replacing each character that [`steers`] the display with an
/// escape such as `\n` or `\u{1b}`.
pub fn line(text: &str) -> Cow<'_, str> {
    replace(text, steers, |character| {
        character.escape_default().to_string()
    })
}

/// Like [`line()`], but keeps line feeds and tabs.
pub fn lines(text: &str) -> Cow<'_, str> {
    let is_escaped = |character| steers(character) && !matches!(character, '\n' | '\t');
    replace(text, is_escaped, |character| {
        character.escape_default().to_string()
    })
}

/// Escapes the characters that are legal in a JSON string but for which [`steers`] is true. The
/// decoded value is unchanged.
pub fn json(text: &str) -> Cow<'_, str> {
    let is_escaped = |character| steers(character) && character > ' ';
    replace(text, is_escaped, |character| {
        format!("\\u{:04x}", u32::from(character))
    })
}

fn replace(text: &str, is_escaped: fn(char) -> bool, escape: fn(char) -> String) -> Cow<'_, str> {
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_escaped(character) {
            shown.push_str(&escape(character))
        } else {
            shown.push(character)
        }
    }
    Cow::Owned(shown)
}
