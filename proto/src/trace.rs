//! Parses and formats W3C Trace Context.

use std::fmt;

/// The header of requests and messages that holds a [`TraceContext`].
pub const TRACEPARENT: &str = "traceparent";

/// A span and its trace. It is displayed in the format of the `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace's id, which is never 0.
    pub trace_id: u128,
    /// The span's id, which is never 0.
    pub span_id: u64,
    /// Whether the trace is recorded.
    pub sampled: bool,
}

impl TraceContext {
    /// Parses the header. An invalid header must be ignored, so this returns `None` instead of an
    /// error.
    #[must_use]
    pub fn parse(header: &str) -> Option<Self> {
        let mut parts = header.trim().split('-');
        let mut hex = |digits| {
            let is_hex =
                |part: &&str| part.len() == digits && part.bytes().all(|b| b.is_ascii_hexdigit());
            u128::from_str_radix(parts.next().filter(is_hex)?, 16).ok()
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        // Later versions of the header's format may append further fields.
        let is_known = version != 0xff && (version > 0 || parts.next().is_none());
        (is_known && trace_id != 0 && span_id != 0).then_some(Self {
            trace_id,
            span_id: span_id.try_into().ok()?,
            sampled: flags & 1 == 1,
        })
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "00-{:032x}-{:016x}-{:02x}",
            self.trace_id,
            self.span_id,
            u8::from(self.sampled)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_traceparent_is_parsed_and_invalid_is_ignored() {
        let (trace, span) = ("00000000000000000123456789abcdef", "00000000000000a7");
        let plain = format!("00-{trace}-{span}-01");
        assert_eq!(TraceContext::parse(&plain).unwrap().to_string(), plain);
        for (header, sampled) in [
            (format!("00-{trace}-{span}-03"), Some(true)),
            (format!(" 00-{trace}-{span}-02\t"), Some(false)),
            (format!("01-{trace}-{span}-01-more"), Some(true)),
            (format!("00-{trace}-{span}-01-more"), None),
            (format!("ff-{trace}-{span}-01"), None),
            (format!("00-{span}-{span}-01"), None),
            (format!("00-{trace}-{span}-+1"), None),
            (format!("00-{trace}-{:016}-01", 0), None),
            (format!("00-{:032}-{span}-01", 0), None),
            (format!("{plain},{plain}"), None),
            (String::new(), None),
        ] {
            assert_eq!(
                TraceContext::parse(&header).map(|read| read.sampled),
                sampled,
                "{header}"
            );
        }
    }
}
