//! Parses and formats durations, times, counts and sizes.

use std::time::{Duration, UNIX_EPOCH};

/// Parses a duration such as `500ms`, `30s`, `5min` (or `5m`), `2 h`, `1d` or `1h 30min`.
///
/// # Errors
/// Returns a message that lists the accepted formats, or says that the duration is too long.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let wrong =
        || format!("{text:?} is not a duration: use a value such as 500ms, 30s, 5min, 2h or 1d");
    // Reject `5M` as ambiguous: it could mean five months or five minutes.
    let mut units = text.split(|c: char| !c.is_alphabetic());
    if units.any(|unit| unit == "M") {
        return Err(wrong());
    }
    let too_long = || format!("the duration {text:?} is too long");
    match humantime::parse_duration(&text.to_ascii_lowercase()) {
        Ok(duration) if u64::try_from(duration.as_millis()).is_err() => Err(too_long()),
        Ok(duration) if duration.subsec_nanos().is_multiple_of(1_000_000) => Ok(duration),
        Err(humantime::DurationError::NumberOverflow) => Err(too_long()),
        _ => Err(wrong()),
    }
}

/// Formats milliseconds with at most two units: `870 ms`, `4.2 s`, `3 min 5 s`.
pub fn duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..10_000 => {
            let tenths = ms / 100;
            match tenths % 10 {
                0 => format!("{} s", tenths / 10),
                rest => format!("{}.{rest} s", tenths / 10),
            }
        }
        10_000..60_000 => format!("{} s", ms / 1_000),
        60_000..3_600_000 => two_units(ms, (60_000, "min"), (1_000, "s")),
        3_600_000..86_400_000 => two_units(ms, (3_600_000, "h"), (60_000, "min")),
        _ => two_units(ms, (86_400_000, "d"), (3_600_000, "h")),
    }
}

fn two_units(ms: u64, large: (u64, &str), small: (u64, &str)) -> String {
    let (whole, rest) = (ms / large.0, ms % large.0 / small.0);
    match rest {
        0 => format!("{whole} {}", large.1),
        _ => format!("{whole} {} {rest} {}", large.1, small.1),
    }
}

/// Formats a wall-clock time as `2026-11-21 02:40:53 UTC`, or as `-` for 0 (unknown).
pub fn wall_time(wall_ms: u64) -> String {
    if wall_ms == 0 {
        return "-".to_owned();
    }
    // The last second that has a year of four digits.
    const LATEST: Duration = Duration::from_secs(253_402_300_799);
    let time = UNIX_EPOCH + Duration::from_millis(wall_ms).min(LATEST);
    let text = humantime::format_rfc3339_seconds(time).to_string();
    text.replace('T', " ").replace('Z', " UTC")
}

/// Formats a count with its noun: `1 row lock`, `2 row locks`.
pub fn count(number: u64, singular: &str) -> String {
    match number {
        1 => format!("1 {singular}"),
        _ if singular.ends_with("ch") => format!("{number} {singular}es"),
        _ => format!("{number} {singular}s"),
    }
}

/// Joins items into a list: `a`, `a and b`, `a, b and c`.
pub fn list(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// Formats a size in binary units, such as `3.5 MiB`.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if count < 1_024 {
        return format!("{count} B");
    }
    let mut tenths = count.saturating_mul(10) / 1_024;
    let mut unit = 0;
    while tenths >= 10_240 && unit + 1 < UNITS.len() {
        tenths /= 1_024;
        unit += 1;
    }
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn durations_are_parsed() {
        for (text, ms) in [
            ("0s", 0),
            ("500ms", 500),
            ("30s", 30_000),
            ("5m", 300_000),
            ("5min", 300_000),
            ("2h", 7_200_000),
            ("1d", 86_400_000),
            ("30 s", 30_000),
            ("10 MIN", 600_000),
            ("500MS", 500),
            ("24H", 86_400_000),
            ("1.5s", 1_500),
            ("1h 30min", 5_400_000),
            ("2 weeks", 1_209_600_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)));
        }
        for bad in ["", "s", "30", "-1s", "5M", "5us", "30x", "ms30"] {
            let error = parse_duration(bad).expect_err(bad);
            assert!(error.contains("such as 500ms"), "{error}");
        }
        let long = parse_duration("99999999999999999d").expect_err("overflows");
        assert!(long.contains("too long"), "{long}");
    }

    #[test]
    fn durations_are_formatted() {
        for (ms, text) in [
            (0, "0 ms"),
            (870, "870 ms"),
            (1_000, "1 s"),
            (4_250, "4.2 s"),
            (59_999, "59 s"),
            (185_000, "3 min 5 s"),
            (3_600_000, "1 h"),
            (90_000_000, "1 d 1 h"),
        ] {
            assert_eq!(duration(ms), text);
        }
    }

    #[test]
    fn wall_times_are_formatted() {
        for (ms, text) in [
            (0, "-"),
            (1, "1970-01-01 00:00:00 UTC"),
            (951_782_400_000, "2000-02-29 00:00:00 UTC"),
            (1_767_225_599_999, "2025-12-31 23:59:59 UTC"),
            (1_795_228_853_000, "2026-11-21 02:40:53 UTC"),
        ] {
            assert_eq!(wall_time(ms), text);
        }
    }

    #[test]
    fn counts_lists_and_sizes_are_formatted() {
        assert_eq!(count(1, "branch"), "1 branch");
        assert_eq!(count(2, "branch"), "2 branches");
        assert_eq!(count(0, "row lock"), "0 row locks");
        let items: Vec<String> = ["a", "b", "c"].map(str::to_owned).into();
        assert_eq!(list(&items), "a, b and c");
        assert_eq!(list(&items[..2]), "a and b");
        assert_eq!(list(&items[..1]), "a");
        assert_eq!(bytes(1_023), "1023 B");
        assert_eq!(bytes(64 * 1024 * 1024), "64.0 MiB");
        assert_eq!(bytes(1_536), "1.5 KiB");
    }

    proptest! {
        #[test]
        fn parsing_and_formatting_never_panic(text in ".{0,20}", ms: u64) {
            let _ = parse_duration(&text);
            let _ = (duration(ms), wall_time(ms), bytes(ms));
        }
    }
}
