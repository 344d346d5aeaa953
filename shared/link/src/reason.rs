//! Normalizes application-supplied text for use as a rollback reason.

use std::fmt::{self, Write as _};

/// Formats `text` on one line and truncates it to at most `limit` bytes, at a character boundary.
/// Formatting stops at the limit.
///
/// ```
/// use accede_link::reason::one_line;
///
/// assert_eq!(one_line(format_args!("sold out:\n  {}", "apples"), 17), "sold out: apples");
/// assert_eq!(one_line(format_args!("sold out"), 4), "sold");
/// ```
#[must_use]
pub fn one_line(text: fmt::Arguments<'_>, limit: usize) -> String {
    let mut line = Line {
        text: String::new(),
        limit,
        gap: false,
    };
    // An error means that the line is full or that formatting failed. Either way, keep the text
    // written so far.
    let _ = line.write_fmt(text);
    line.text
}

struct Line {
    text: String,
    limit: usize,
    /// Whether whitespace was just skipped, so that one space is written before the next character.
    gap: bool,
}

impl Line {
    fn push(&mut self, character: char) -> fmt::Result {
        if self.text.len() + character.len_utf8() > self.limit {
            return Err(fmt::Error);
        }
        self.text.push(character);
        Ok(())
    }
}

impl fmt::Write for Line {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            if character.is_whitespace() || character.is_control() {
                self.gap = !self.text.is_empty();
                continue;
            }
            if std::mem::take(&mut self.gap) {
                self.push(' ')?;
            }
            self.push(character)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_collapsed_to_one_line_and_truncated() {
        let line = |text: &str, limit| one_line(format_args!("{text}"), limit);
        assert_eq!(line(" a\r\n\t b\u{0}\u{1b}[0m ", 99), "a b [0m");
        assert_eq!(line("", 9), "");
        assert_eq!(line("\n\n", 9), "");
        assert_eq!(line("äää", 5), "ää");
        assert_eq!(line("a b", 2), "a ");
    }

    /// A value whose `Display` output never ends.
    struct Endless;

    impl fmt::Display for Endless {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            loop {
                f.write_str("more ")?;
            }
        }
    }

    #[test]
    fn formatting_of_endless_text_stops_at_the_limit() {
        assert_eq!(one_line(format_args!("{Endless}"), 9), "more more");
    }
}
