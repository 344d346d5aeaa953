//! Follows the timeouts that a client sets on PostgreSQL, which cannot see a wait for a turn.

use std::time::Duration;

const NAMES: [&str; 2] = ["lock_timeout", "statement_timeout"];

/// The values of `lock_timeout` and `statement_timeout`, as far as they are known.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timeouts([Option<Duration>; 2]);

impl Timeouts {
    /// Reads the assignments in a SET statement, or in the parameters of a startup message.
    pub fn note(&mut self, text: &str) {
        let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !matches!(it, '_' | '.'));
        let mut words = words.filter(|word| !word.is_empty() && !word.eq_ignore_ascii_case("to"));
        while let Some(word) = words.next() {
            if let Some(index) = NAMES.iter().position(|it| it.eq_ignore_ascii_case(word)) {
                let value = String::from_iter(words.clone().take(2).flat_map(|it| [it, " "]));
                self.0[index] = duration(&value);
            }
        }
    }

    /// Takes the session's values for those that the transaction has not set.
    pub fn inherit(&mut self, session: Self) {
        for (own, session) in self.0.iter_mut().zip(session.0) {
            *own = own.or(session);
        }
    }

    /// The shortest of these timeouts and `limit`.
    pub fn cap(self, limit: Duration) -> Duration {
        self.0.into_iter().flatten().fold(limit, Duration::min)
    }
}

/// Whether a statement sets or resets something, and if so, whether only for its transaction.
pub fn is_local_setting(sql: &str) -> Option<bool> {
    let mut words = sql.split_ascii_whitespace();
    let mut next_is = |names: &[&str]| {
        let word = words.next().unwrap_or_default();
        names.iter().any(|name| name.eq_ignore_ascii_case(word))
    };
    next_is(&["set", "reset"]).then(|| next_is(&["local"]))
}

/// Reads a number and its unit. Returns `None` for 0 and DEFAULT.
fn duration(text: &str) -> Option<Duration> {
    let (number, rest) = text.split_at(text.find(|it: char| !it.is_ascii_digit() && it != '.')?);
    let unit = match rest.split_ascii_whitespace().next() {
        Some("us") => 1e-6,
        Some("s") => 1.0,
        Some("min") => 60.0,
        Some("h") => 3_600.0,
        Some("d") => 86_400.0,
        _ => 1e-3,
    };
    let duration = Duration::try_from_secs_f64(number.parse::<f64>().ok()? * unit).ok()?;
    (!duration.is_zero()).then_some(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortest_timeout_counts_until_it_is_reset() {
        let mut timeouts = Timeouts::default();
        for (text, expected_ms) in [
            ("user\0app\0options\0-c statement_timeout=5000\0\0", 5_000),
            ("SET lock_timeout TO '1.5 s'", 1_500),
            ("set local LOCK_TIMEOUT = '200ms';", 200),
            ("SET lock_timeout = 0", 5_000),
            ("RESET statement_timeout", 9_000),
        ] {
            timeouts.note(text);
            let limit = timeouts.cap(Duration::from_secs(9));
            assert_eq!(limit.as_millis(), expected_ms, "{text}");
        }
    }
}
