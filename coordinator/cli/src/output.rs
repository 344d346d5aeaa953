//! Prints results as a table, or as JSON on the last line of stdout.
//!
//! Untrusted text is escaped here: each table cell stays on one line, and results contain no
//! control characters except line feeds, tabs and status colours.

use std::{
    borrow::Cow,
    io::{self, IsTerminal as _, Write},
};

use comfy_table::{Cell, Color, Table, presets::NOTHING};
use serde::Serialize;

use crate::{escape, failure::Failure};

/// The output format for results.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    /// Whether to print JSON instead of tables.
    pub(crate) json: bool,
    /// Whether tables use colours.
    pub(crate) colour: bool,
}

impl Output {
    /// Enables colours only on a terminal, and only if `NO_COLOR` is empty or unset.
    pub(crate) fn new(json: bool) -> Self {
        Self {
            json,
            colour: io::stdout().is_terminal() && !no_colour(),
        }
    }

    /// Writes a result: `value` as one line of JSON, or `text`.
    ///
    /// # Errors
    /// Stdout cannot be written. A closed pipe is not an error.
    pub(crate) fn write(self, value: &impl Serialize, text: &str) -> Result<(), Failure> {
        self.write_to(&mut io::stdout(), value, text)
    }

    /// Like [`Self::write`], for a command whose stdout may carry data.
    pub(crate) fn write_to(
        self,
        to: &mut impl Write,
        value: &impl Serialize,
        text: &str,
    ) -> Result<(), Failure> {
        let line = if self.json {
            escape::json(&serde_json::to_string(value).map_err(Failure::failed)?).into_owned()
        } else if self.colour {
            keeping_colours(text.trim_end())
        } else {
            escape::lines(text.trim_end()).into_owned()
        };
        write_line(to, &line)
    }

    /// Returns an empty table with the given column titles.
    pub(crate) fn table(self, titles: &[&str]) -> Table {
        let mut table = bare_table(self.colour);
        table.set_header(titles);
        table
    }
}

fn bare_table(colour: bool) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING);
    if colour {
        table.enforce_styling();
    } else {
        table.force_no_tty();
    }
    table
}

/// Escapes control characters, except for the colour sequences that [`status_cell`] produces.
fn keeping_colours(text: &str) -> String {
    let colours = ["[38;5;9m", "[38;5;10m", "[38;5;11m", "[39m"];
    let mut parts = text.split('\u{1b}');
    let mut shown = escape::lines(parts.next().unwrap_or_default()).into_owned();
    for part in parts {
        let is_colour = colours.iter().any(|colour| part.starts_with(colour));
        shown.push_str(if is_colour { "\u{1b}" } else { "\\u{1b}" });
        shown.push_str(&escape::lines(part));
    }
    shown
}

/// Whether the user asked for no colours (<https://no-color.org>).
pub(crate) fn no_colour() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}

/// Writes a line. A closed pipe, as in `accede tx list | head -1`, is not an error.
///
/// # Errors
/// When the stream cannot be written for another reason.
pub(crate) fn write_line(to: &mut impl Write, line: &str) -> Result<(), Failure> {
    match writeln!(to, "{line}").and_then(|()| to.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(Failure::Failed(format!(
            "the result could not be written: {error}"
        ))),
        _ => Ok(()),
    }
}

/// Returns a table cell for a status: red if it needs manual repair, green if it succeeded, and
/// yellow if it is in progress.
pub(crate) fn status_cell(status: &str) -> Cell {
    let cell = Cell::new(status);
    match status {
        "stuck" => cell.fg(Color::Red),
        "committed" | "finished" => cell.fg(Color::Green),
        "active" | "delegated" | "pre-committed" | "committing" | "rolling-back" => {
            cell.fg(Color::Yellow)
        }
        _ => cell,
    }
}

/// Renders a table with its cells escaped, and without the padding after its last column.
pub(crate) fn trimmed(table: &Table) -> String {
    let escaped = |cell: &Cell| match escape::line(&cell.content()) {
        Cow::Borrowed(_) => cell.clone(),
        Cow::Owned(text) => Cell::new(text),
    };
    let mut shown = bare_table(table.should_style());
    if let Some(header) = table.header() {
        shown.set_header(header.clone());
    }
    for row in table.row_iter() {
        shown.add_row(row.cell_iter().map(escaped));
    }
    let lines: Vec<String> = shown.lines().map(|l| l.trim_end().to_owned()).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Closed(io::ErrorKind);

    impl Write for Closed {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn broken_pipe_is_not_an_error() {
        assert_eq!(
            write_line(&mut Closed(io::ErrorKind::BrokenPipe), "x"),
            Ok(())
        );
        let full = write_line(&mut Closed(io::ErrorKind::StorageFull), "x").expect_err("full");
        assert!(full.to_string().contains("could not be written"), "{full}");
    }

    #[test]
    fn tables_have_colours_only_when_enabled() {
        let render = |colour| {
            let mut table = Output {
                json: false,
                colour,
            }
            .table(&["status"]);
            table.add_rows(["stuck", "active", "committed"].map(|word| [status_cell(word)]));
            table.add_row(["\u{1b}[39m"]);
            trimmed(&table)
        };
        assert!(render(true).contains("\u{1b}["));
        assert_eq!(keeping_colours(&render(true)), render(true));
        assert_eq!(keeping_colours("\u{1b}[2J\r"), "\\u{1b}[2J\\r");
        assert!(!render(false).contains('\u{1b}'));
    }
}
