//! The name of a member, which is also its address.

use std::{fmt, str::FromStr};

use http::uri::Authority;
use rustls::pki_types::ServerName;

/// The port for traffic between members, unless a member's name specifies another.
pub const DEFAULT_PEER_PORT: u16 = 7701;

/// A host with an optional port. Equivalent spellings of a name are normalized to the same text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberName {
    /// The host as it appears in a URL, so an IPv6 address has brackets.
    host: String,
    pub(crate) port: u16,
    /// The name that the member's certificate must be valid for.
    pub(crate) certified: ServerName<'static>,
}

impl MemberName {
    /// The member's DNS name or IP address.
    #[must_use]
    pub fn host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    pub(crate) fn with_port(&self, port: u16) -> String {
        format!("{}:{port}", self.host)
    }
}

impl FromStr for MemberName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = || {
            let authority: Authority = text.parse().ok()?;
            let port = match text.strip_prefix(authority.host())? {
                "" => DEFAULT_PEER_PORT,
                port => port
                    .strip_prefix(':')?
                    .parse()
                    .ok()
                    .filter(|port| *port != 0)?,
            };
            let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
            let certified = host.trim_matches(['[', ']']).to_owned().try_into().ok()?;
            Some(Self {
                host,
                port,
                certified,
            })
        };
        read().ok_or_else(|| {
            format!(
                "{:?} is not a host name; use a form such as tc-1.example, 10.0.0.1, [fd00::1] or \
                 tc-1.example:7701",
                accede_proto::secret::redact(text)
            )
        })
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            DEFAULT_PEER_PORT => f.write_str(&self.host),
            port => f.write_str(&self.with_port(port)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_names_are_normalized_and_validated() {
        for (given, name) in [
            ("TC-1.Example.", "tc-1.example"),
            ("tc-1.example.:7701", "tc-1.example"),
            ("10.0.0.1:8", "10.0.0.1:8"),
            ("[::1]:7701", "[::1]"),
            ("accede_1", "accede_1"),
        ] {
            assert_eq!(given.parse::<MemberName>().unwrap().to_string(), name);
        }
        for bad in [
            "",
            "http://a:7701",
            "a:0",
            "a:70000",
            "a:",
            "u@a",
            "a=b",
            "a/b",
            "::1",
        ] {
            assert!(bad.parse::<MemberName>().is_err(), "{bad}");
        }
    }
}
