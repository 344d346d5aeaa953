//! Parses a timeout such as `30s`.

/// The longest timeout that the client library accepts: one day.
const MAX_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns milliseconds, or an error message if the text is not a valid timeout.
pub(crate) fn milliseconds(text: &str) -> Result<u64, String> {
    let duration = humantime::parse_duration(text).map_err(|_| {
        format!(
            "`{text}` is not a valid timeout: use an integer and a unit, such as \
             \"500ms\", \"30s\", \"5min\" or \"1h\""
        )
    })?;
    u64::try_from(duration.as_millis())
        .ok()
        .filter(|ms| (1..=MAX_MS).contains(ms))
        .ok_or_else(|| format!("the timeout `{text}` is not between 1ms and 24h"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_timeouts_are_parsed_and_invalid_ones_refused() {
        for (text, ms) in [
            ("1ms", 1),
            ("30s", 30_000),
            ("5m", 300_000),
            ("5min", 300_000),
            ("24h", MAX_MS),
        ] {
            assert_eq!(milliseconds(text), Ok(ms));
        }
        for text in ["", "30", "s", "-1s", "99999999999999999999s"] {
            assert!(milliseconds(text).is_err(), "{text}");
        }
        // `M` means months.
        for text in ["0s", "25h", "5M"] {
            let problem = milliseconds(text).expect_err("out of bounds");
            assert!(problem.contains("between 1ms and 24h"), "{problem}");
        }
    }
}
