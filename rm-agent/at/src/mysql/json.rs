//! Compares MySQL's JSON documents by their text, from which an undo restores them.
//!
//! Parsing that text turns the DECIMAL `19.90` into the DOUBLE `19.9`, and can change the last bits of
//! a DOUBLE.

/// How many significant digits a DOUBLE is written with, at most.
const MAX_DIGITS: usize = 17;

/// Whether two texts differ only as restoring one of them from the other can.
pub(crate) fn is_same(one: &[u8], other: &[u8]) -> bool {
    let (one, other) = (pieces(one), pieces(other));
    let is_near = |one: &[u8], other: &[u8]| {
        let both = fraction(one).zip(fraction(other));
        both.is_some_and(|(one, other)| (one - other).abs() <= one.abs() * 4.0 * f64::EPSILON)
    };
    one.len() == other.len() && one.iter().zip(other).all(|(a, b)| *a == b || is_near(a, b))
}

/// Splits a document into its values, keys and punctuation.
fn pieces(document: &[u8]) -> Vec<&[u8]> {
    let (mut pieces, mut start) = (Vec::new(), 0);
    let (mut is_in_string, mut is_escaped) = (false, false);
    for (at, byte) in document.iter().enumerate() {
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        if !is_in_string && b"{}[]:, ".contains(byte) {
            pieces.extend([&document[start..at], &document[at..=at]]);
            start = at + 1;
        }
    }
    pieces.push(&document[start..]);
    pieces
}

/// The value of a number that is no integer, unless it has more digits than a DOUBLE keeps.
fn fraction(piece: &[u8]) -> Option<f64> {
    let text = str::from_utf8(piece)
        .ok()
        .filter(|text| text.contains(['.', 'e']))?;
    let (digits, _) = text.split_once('e').unwrap_or((text, ""));
    let significant = digits.trim_matches(['-', '0', '.']).replace('.', "");
    text.parse()
        .ok()
        .filter(|_| significant.len() <= MAX_DIGITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_spelling_and_the_last_bits_of_fractions_may_differ() {
        for (one, other, expected) in [
            (r#"{"a": [19.90, true]}"#, r#"{"a": [19.9, true]}"#, true),
            ("-9.091608338027143", "-9.091608338027145", true),
            ("[19.90]", "[19.91]", false),
            ("9007199254740992", "9007199254740993", false),
            ("0.12345678901234567891", "0.12345678901234568", false),
            (r#"["\", 1.0 "]"#, r#"["\", 1.00 "]"#, false),
            ("[1.0]", "[1.0, 2]", false),
        ] {
            assert_eq!(is_same(one.as_bytes(), other.as_bytes()), expected, "{one}");
        }
    }
}
