//! Finds the rows that a condition on the current time may match a little later.

use std::time::Duration;

use super::lexer::tokenize;
use crate::token::Token;

/// Each reading doubles the number of conditions.
const MAX_READINGS: usize = 2;

/// The functions that read the clock, each with an expression for its value `{}` seconds later.
pub(super) const CLOCKS: [(&str, &str); 9] = [
    ("CURDATE", "DATE(NOW() + INTERVAL {} SECOND)"),
    ("CURRENT_DATE", "DATE(NOW() + INTERVAL {} SECOND)"),
    ("CURRENT_TIMESTAMP", "(NOW() + INTERVAL {} SECOND)"),
    ("LOCALTIME", "(NOW() + INTERVAL {} SECOND)"),
    ("LOCALTIMESTAMP", "(NOW() + INTERVAL {} SECOND)"),
    ("NOW", "(NOW() + INTERVAL {} SECOND)"),
    ("UNIX_TIMESTAMP", "(UNIX_TIMESTAMP() + {})"),
    ("UTC_DATE", "DATE(UTC_TIMESTAMP() + INTERVAL {} SECOND)"),
    ("UTC_TIMESTAMP", "(UTC_TIMESTAMP() + INTERVAL {} SECOND)"),
];

/// Returns conditions that together match each row that `condition` matches within `period`, or
/// `None` if they would be too many. They have each reading of the clock at the period's start or at
/// its end, which suffices for comparisons with `<`, `>` and BETWEEN.
#[must_use]
pub fn within(condition: &str, period: Duration) -> Option<Vec<String>> {
    let tokens = tokenize(condition).ok()?;
    let seconds = (period.as_secs() + 1).to_string();
    let mut conditions = vec![condition.to_owned()];
    // From the end, so that a replacement does not move the earlier readings.
    for at in (0..tokens.len()).rev() {
        let Some((last, later)) = reading(condition, &tokens, at) else {
            continue;
        };
        if conditions.len() == 1 << MAX_READINGS {
            return None;
        }
        for mut changed in conditions.clone() {
            let span = tokens[at].span.start..tokens[last].span.end;
            changed.replace_range(span, &later.replace("{}", &seconds));
            conditions.push(changed);
        }
    }
    Some(conditions)
}

/// If the clock is read at this token, returns the reading's last token and its later form.
fn reading(sql: &str, tokens: &[Token], at: usize) -> Option<(usize, &'static str)> {
    let is_symbol = |index: usize, symbol| tokens.get(index).is_some_and(|it| it.is_symbol(symbol));
    let mut clocks = CLOCKS.into_iter();
    let (name, later) = clocks.find(|(name, _)| tokens[at].is_word(sql, name))?;
    // With an argument, this function converts a date.
    let takes_precision = name != "UNIX_TIMESTAMP";
    let last = if is_symbol(at.wrapping_sub(1), '.') {
        None
    } else if !is_symbol(at + 1, '(') {
        // Without parentheses, these are the names of columns.
        (!matches!(name, "CURDATE" | "NOW" | "UNIX_TIMESTAMP")).then_some(at)
    } else if is_symbol(at + 2, ')') {
        Some(at + 2)
    } else {
        (takes_precision && is_symbol(at + 3, ')')).then_some(at + 3)
    };
    Some((last?, later))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reading_of_the_clock_is_taken_early_and_late() {
        let within = |condition| within(condition, Duration::from_secs(4));
        assert_eq!(
            within("due BETWEEN current_date AND NOW(6)").expect("two readings"),
            [
                "due BETWEEN current_date AND NOW(6)",
                "due BETWEEN current_date AND (NOW() + INTERVAL 5 SECOND)",
                "due BETWEEN DATE(NOW() + INTERVAL 5 SECOND) AND NOW(6)",
                "due BETWEEN DATE(NOW() + INTERVAL 5 SECOND) AND (NOW() + INTERVAL 5 SECOND)",
            ]
        );
        let timeless = "now = 'NOW()' AND t.localtime < UNIX_TIMESTAMP(due)";
        assert_eq!(within(timeless).expect("no reading"), [timeless]);
        assert_eq!(within("a < NOW() AND b < NOW() AND c < NOW()"), None);
    }
}
