//! Validates and normalizes coordinator addresses.

use accede_proto::secret::redact;

use super::{SessionError, limits};

/// The coordinator's default address.
pub const DEFAULT_COORDINATOR: &str = "http://127.0.0.1:7700";

/// Validates and normalizes a coordinator address: `host:port` becomes `http://host:port`.
///
/// # Errors
/// [`SessionError::InvalidAddress`], which names the problem.
pub fn normalize_address(address: &str) -> Result<String, SessionError> {
    refuse_secrets(address)?;
    let invalid = |reason: &str| invalid(address, reason);
    let text = if address.contains("://") {
        address.to_owned()
    } else {
        format!("http://{address}")
    };
    let uri: tonic::transport::Uri = text.parse().map_err(|_| invalid("it is not a URL"))?;
    let Some(scheme @ ("http" | "https")) = uri.scheme_str() else {
        return Err(invalid("only http:// and https:// are supported"));
    };
    if uri.host().is_none_or(str::is_empty) || uri.port_u16().is_none() {
        return Err(invalid("it must have a host and a port"));
    }
    if !matches!(uri.path(), "" | "/") {
        return Err(invalid("it must not have a path"));
    }
    // Use the lowercase scheme, because it determines whether TLS is used.
    let rest = text[scheme.len()..].trim_end_matches('/');
    Ok(format!("{scheme}{rest}"))
}

fn refuse_secrets(text: &str) -> Result<(), SessionError> {
    let reason =
        "it must not have a login or a query; set ACCEDE_CLIENT_TOKEN_FILE to authenticate";
    if text.contains(['@', '?', '#']) {
        Err(invalid(text, reason))
    } else {
        Ok(())
    }
}

fn invalid(address: &str, reason: &str) -> SessionError {
    SessionError::InvalidAddress {
        address: redact(address),
        reason: reason.to_owned(),
    }
}

/// Validates and normalizes a list of addresses, separated by commas or spaces.
///
/// # Errors
/// See [`normalize_address`].
pub fn normalize_addresses(list: &str) -> Result<Vec<String>, SessionError> {
    // Check before splitting the list, because a password may contain a comma.
    refuse_secrets(list)?;
    let items = list.split(',').flat_map(str::split_whitespace);
    let all: Vec<String> = items.map(normalize_address).collect::<Result<_, _>>()?;
    if all.is_empty() {
        Err(invalid(list, "it is not a URL"))
    } else {
        Ok(all)
    }
}

/// The addresses that a session tries in turn: the configured ones, then those that a coordinator
/// advertised.
pub(super) struct Members {
    all: Vec<String>,
    given: usize,
    at: usize,
    /// The leader's address as a follower reported it, which is tried next. The position in the
    /// address list is kept, in case this process cannot reach the leader.
    leader: Option<String>,
}

impl Members {
    pub(super) fn new(given: &[String]) -> Result<Self, SessionError> {
        if given.is_empty() {
            return Err(SessionError::NoAddress);
        }
        let all = normalize_addresses(&given.join(","))?;
        Ok(Self {
            given: all.len(),
            all,
            at: 0,
            leader: None,
        })
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn current(&self) -> &str {
        self.leader.as_ref().unwrap_or(&self.all[self.at])
    }

    /// Moves to the leader that the current member named, or else to the next member. Two redirects
    /// in a row are not followed. Returns whether the redirect is followed.
    pub(super) fn next_member(&mut self, named: Option<&str>) -> bool {
        let left = self.current().to_owned();
        let named = named.filter(|_| self.leader.is_none());
        self.leader = named.and_then(|leader| self.advertised(leader).pop());
        if self.leader.is_none() {
            let mut indexes = (1..=self.len()).map(|step| (self.at + step) % self.len());
            self.at = indexes.find(|at| self.all[*at] != left).unwrap_or(self.at);
        }
        self.leader.is_some()
    }

    /// Adds the members that the leader advertised. Known members that it omits are kept, because
    /// they may only be down.
    pub(super) fn learn(&mut self, list: &str) {
        let current = self.current().to_owned();
        let mut advertised = self.advertised(list);
        advertised.extend(self.all.drain(self.given..));
        for address in [current.clone()].into_iter().chain(advertised) {
            let has_capacity = self.len() < self.given + limits::MEMBERS_LEARNED;
            if has_capacity && self.index_of(&address).is_none() {
                self.all.push(address);
            }
        }
        (self.at, self.leader) = (self.index_of(&current).unwrap_or(0), None);
    }

    fn index_of(&self, address: &str) -> Option<usize> {
        self.all.iter().position(|known| known == address)
    }

    /// Parses advertised addresses and drops those with a different scheme, so that a server cannot
    /// make the client give up TLS.
    fn advertised(&self, list: &str) -> Vec<String> {
        let has_tls = |address: &str| address.starts_with("https:");
        let mut advertised = normalize_addresses(list).unwrap_or_default();
        advertised.retain(|address| has_tls(address) == has_tls(self.current()));
        advertised
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_hint_is_tried_first_and_advertised_members_are_remembered() {
        let given = ["https://a:1, https://b:1".to_owned()];
        let mut members = Members::new(&given).unwrap();
        for (named, next) in [
            ("https://c:1", "https://c:1"),
            ("https://a:1", "https://b:1"),
            ("http://c:1", "https://a:1"),
            ("https://c:1", "https://c:1"),
        ] {
            members.next_member(Some(named));
            assert_eq!(members.current(), next);
        }
        members.learn("https://a:1,https://c:1,https://d:1");
        for next in ["d", "a", "b", "c"] {
            members.next_member(None);
            assert_eq!(members.current(), format!("https://{next}:1"));
        }
    }

    #[test]
    fn addresses_are_normalized_or_refused_with_a_reason() {
        assert_eq!(
            normalize_address("127.0.0.1:7700").expect("completed"),
            "http://127.0.0.1:7700"
        );
        assert_eq!(
            normalize_address("http://tc.example:7700/").expect("as it is"),
            "http://tc.example:7700"
        );
        for (bad, why) in [
            ("grpc://127.0.0.1:7700", "only http://"),
            ("127.0.0.1", "a host and a port"),
            ("http://:7700", "a host and a port"),
            ("http://host:7700/path", "path"),
            ("a b", "not a URL"),
            ("", "not a URL"),
        ] {
            let text = normalize_address(bad).expect_err(bad).to_string();
            assert!(text.contains(why), "{bad}: {text}");
        }
    }
}
