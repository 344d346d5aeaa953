//! Shows the changed rows that prevent a branch from being undone.

use maud::{Html, html};

use super::{table, user};

/// Renders the agent's description of the changed rows as a table if it parses unambiguously, and
/// as plain text otherwise.
pub(crate) fn rows(difference: &str) -> Html {
    html! {
        @if let Some(rows) = read(difference) {
            @let heads = ["Row", "Column", "Before the branch", "After the branch", "At the last attempt"];
            (table(heads, rows.into_iter().map(|row| row.map(user)), ""))
        } @else if !difference.is_empty() { pre { (user(difference)) } }
    }
}

fn read(difference: &str) -> Option<Vec<[&str; 5]>> {
    let (mut rows, mut row) = (Vec::new(), None);
    // A missing final line break means that the last value was truncated.
    for line in difference.strip_suffix('\n')?.lines() {
        let Some(line) = line.strip_prefix("  ") else {
            row = Some(line.strip_suffix(':')?);
            continue;
        };
        let (column, rest) = halves(line, ": before ")?;
        let (before, rest) = halves(rest, ", after the branch ")?;
        let (after, now) = halves(rest, ", now ")?;
        rows.push([row?, column, before, after, now]);
    }
    Some(rows).filter(|rows| !rows.is_empty())
}

fn halves<'a>(text: &'a str, between: &str) -> Option<(&'a str, &'a str)> {
    text.split_once(between)
        .filter(|(_, rest)| !rest.contains(between))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_row_difference_is_not_parsed_into_columns() {
        let start = "t id=1:\n  v: before 1, after the branch ";
        assert_eq!(
            read(&format!("{start}2, now 3\n")),
            Some(vec![["t id=1", "v", "1", "2", "3"]])
        );
        for end in [
            "'a, now b', now 3\n",
            "2, now 3",
            "2, now 'a\nb'\n",
            "2, now 3\n  a note\n",
        ] {
            assert_eq!(read(&format!("{start}{end}")), None, "{end}");
        }
    }
}
