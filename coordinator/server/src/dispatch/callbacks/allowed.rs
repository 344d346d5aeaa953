//! The allowlist of URL prefixes for callbacks. Without it, any client that starts a saga could
//! make the coordinator call any address that it can reach.

use std::net::IpAddr;

use accede_proto::secret::redact;
use http::Uri;
use ipnet::IpNet;
use url::Url;

/// The allowlist of URL prefixes and networks that the coordinator may call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Allowed {
    prefixes: Vec<Url>,
    /// The prefixes of services that strictly enforce the rules of `Idempotency-Key`.
    strict: Vec<Url>,
    networks: Vec<Network>,
    /// Every URL on this machine is allowed too.
    has_loopback: bool,
}

/// An allowed network, such as `grpc://10.42.0.0/16`, or `grpc://10.42.0.0:9000/16` for one port.
/// The addresses of instances from a registry are not known in advance.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Network {
    addresses: IpNet,
    port: Option<u16>,
    has_tls: bool,
}

impl Network {
    fn read(text: &str) -> Option<Self> {
        let url = Url::parse(text).ok()?;
        let bits = url.path().strip_prefix('/')?.parse().ok()?;
        matches!(url.scheme(), "grpc" | "grpcs").then_some(Self {
            addresses: IpNet::new(address(&url)?, bits).ok()?,
            port: url.port(),
            has_tls: url.scheme() == "grpcs",
        })
    }

    fn contains(&self, url: &Url) -> bool {
        url.scheme() == if self.has_tls { "grpcs" } else { "grpc" }
            && self.port.is_none_or(|port| url.port() == Some(port))
            && address(url).is_some_and(|address| self.addresses.contains(&address))
    }
}

/// Whether a prefix was probably meant as a network: its IP address is followed by a number of bits
/// or a mask, and perhaps a port.
fn resembles_network(prefix: &Url) -> bool {
    let first = prefix.path().split(['/', '.', ':']).nth(1);
    address(prefix).is_some() && first.is_some_and(|first| first.parse::<u8>().is_ok())
}

fn address(url: &Url) -> Option<IpAddr> {
    url.host_str()?.trim_matches(['[', ']']).parse().ok()
}

/// Whether a URL names this machine.
pub(crate) fn is_loopback(url: &Url) -> bool {
    let is_localhost = |host: &str| host.eq_ignore_ascii_case("localhost");
    url.host_str().is_some_and(is_localhost) || address(url).is_some_and(|ip| ip.is_loopback())
}

/// Character sequences that could disguise a path traversal in a URL.
const HIDDEN: [&str; 4] = ["%2e", "%2f", "%5c", "\\"];

impl Allowed {
    /// Parses the prefixes. The error names the invalid prefix and the reason.
    pub(crate) fn read<'a>(prefixes: impl IntoIterator<Item = &'a str>) -> Result<Self, String> {
        let mut allowed = Self::default();
        for text in prefixes {
            match Network::read(text) {
                Some(network) => allowed.networks.push(network),
                None => allowed.prefixes.push(prefix(text)?),
            }
        }
        Ok(allowed)
    }

    /// Sets whether every loopback URL is allowed too.
    pub(crate) fn with_loopback(mut self, has_loopback: bool) -> Self {
        self.has_loopback = has_loopback;
        self
    }

    fn covers(&self, url: &Url) -> bool {
        self.has_loopback && is_loopback(url)
            || is_below_one(url, &self.prefixes)
            || self.networks.iter().any(|one| one.contains(url))
    }

    /// Marks URL prefixes whose services strictly enforce `Idempotency-Key` semantics. Fails if one
    /// of them is not in the allowlist.
    pub(crate) fn with_strict<'a>(
        mut self,
        prefixes: impl IntoIterator<Item = &'a str>,
    ) -> Result<Self, String> {
        for text in prefixes {
            let url = prefix(text)?;
            if !self.covers(&url) {
                return Err(format!("{text:?} matches no prefix in saga_callbacks"));
            }
            self.strict.push(url);
        }
        Ok(self)
    }

    /// Parses a prefix that must overlap with the allowlist. Any other prefix is probably
    /// misspelled.
    pub(crate) fn overlapping(&self, text: &str) -> Result<Url, String> {
        let url = prefix(text)?;
        if self.covers(&url) || self.prefixes.iter().any(|allowed| is_below(allowed, &url)) {
            Ok(url)
        } else {
            Err(format!("{text:?} matches no prefix in saga_callbacks"))
        }
    }

    /// Returns whether the service behind a URL strictly enforces `Idempotency-Key` semantics, and
    /// so requires the same body in every retry.
    pub(super) fn is_strict(&self, url: &Url) -> bool {
        is_below_one(url, &self.strict)
    }

    /// Warns of each prefix that was probably meant as a network. It stays allowed, because a path
    /// may begin with a number.
    pub(crate) fn warn_of_mistaken_networks(&self) {
        for prefix in self.prefixes.iter().filter(|url| resembles_network(url)) {
            tracing::warn!(
                "in the saga_callbacks prefix {prefix}, {} is read as a path, not as a network; \
                 list each host (only grpc and grpcs take networks)",
                prefix.path()
            );
        }
    }

    /// Whether any allowed prefix or network uses TLS.
    pub(crate) fn uses_tls(&self) -> bool {
        let mut schemes = self.prefixes.iter().map(Url::scheme);
        schemes.any(|scheme| matches!(scheme, "https" | "grpcs"))
            || self.networks.iter().any(|network| network.has_tls)
    }

    /// Checks a URL against the allowlist. The error is a sentence fragment, to be appended to the
    /// name of a saga step.
    pub(crate) fn check(&self, text: &str) -> Result<Url, String> {
        let (parsed, text) = (parse(text), redact(text));
        let url = parsed.map_err(|why| format!("has the callback {text:?}, which {why}"))?;
        if self.covers(&url) {
            return Ok(url);
        }
        Err(match self.prefixes.is_empty() && self.networks.is_empty() {
            _ if self.prefixes.iter().any(resembles_network) => format!(
                "has the callback {text:?}, which matches no prefix in the coordinator's \
                 saga_callbacks setting; a prefix of the form http://ADDRESS/BITS is one host and a \
                 path, not a network, so list each host (only grpc and grpcs take networks)"
            ),
            _ if self.has_loopback => format!(
                "has the callback {text:?}, which is not on 127.0.0.1 or localhost, and matches no \
                 prefix in the coordinator's saga_callbacks setting"
            ),
            true => format!(
                "has the callback {text:?}, but callbacks are disabled on this coordinator: \
                 add a matching prefix to its saga_callbacks setting"
            ),
            false => format!(
                "has the callback {text:?}, which matches no prefix in the coordinator's \
                 saga_callbacks setting"
            ),
        })
    }
}

fn prefix(text: &str) -> Result<Url, String> {
    let (parsed, text) = (parse(text), redact(text));
    let url = parsed.map_err(|why| format!("{text:?} {why}"))?;
    let why = if url.query().is_some() {
        "has a query, which is not allowed in a prefix"
    } else if url.authority().contains([',', ';']) || url.path().contains("/,") {
        "is a list; begin each prefix with its scheme"
    } else if url.authority().contains('*') || url.path().ends_with('*') {
        "has a wildcard; list each host, and end a path where the wildcard would begin"
    } else {
        return Ok(url);
    };
    Err(format!("{text:?} {why}"))
}

fn parse(text: &str) -> Result<Url, String> {
    let lower = text.to_ascii_lowercase();
    if HIDDEN.iter().any(|hidden| lower.contains(hidden)) {
        return Err("has an encoded dot or slash, or a backslash".to_owned());
    }
    let path = text.split(['?', '#']).next().unwrap_or_default();
    if path.split('/').any(|part| matches!(part, "." | "..")) {
        return Err("has \".\" or \"..\" in its path".to_owned());
    }
    let url = Url::parse(text).map_err(|error| format!("is not a URL: {error}"))?;
    let is_grpc = matches!(url.scheme(), "grpc" | "grpcs");
    if !is_grpc && !matches!(url.scheme(), "http" | "https") {
        return Err("does not begin with https://, http://, grpcs:// or grpc://".to_owned());
    }
    if url.host_str().is_none_or(str::is_empty) {
        return Err("has no host".to_owned());
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("contains a user name or password".to_owned());
    }
    if url.fragment().is_some() {
        return Err("has a fragment (#…)".to_owned());
    }
    if is_grpc && (url.port().is_none() || !matches!(url.path(), "" | "/")) {
        return Err("is not of the form grpc://host:port or grpcs://host:port".to_owned());
    }
    Uri::try_from(url.as_str()).map_err(|error| format!("cannot be called: {error}"))?;
    Ok(url)
}

fn is_below_one(url: &Url, prefixes: &[Url]) -> bool {
    prefixes.iter().any(|prefix| is_below(url, prefix))
}

pub(crate) fn is_below(url: &Url, prefix: &Url) -> bool {
    let place = |url: &Url| {
        let host = url.host_str().map(str::to_ascii_lowercase);
        (url.scheme().to_owned(), host, url.port_or_known_default())
    };
    let (path, base) = (url.path(), prefix.path().trim_end_matches('/'));
    let rest = path.strip_prefix(base);
    place(url) == place(prefix) && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_urls_below_an_allowed_prefix_pass() {
        let allowed = Allowed::read([
            "http://127.0.0.1:8080/steps/",
            "http://Parcels.example/a",
            "grpc://h:50051",
            "https://parcels.example/tls/",
            "grpcs://h:50052",
        ]);
        let allowed = allowed.expect("valid");
        for url in [
            "http://127.0.0.1:8080/steps/book",
            "http://127.0.0.1:8080/steps/a/b?c=d",
            "http://parcels.example:80/a/b",
            "http://PARCELS.example/a",
            "grpc://h:50051",
            "grpc://h:50051/",
            "https://parcels.example:443/tls/a",
            "grpcs://h:50052",
        ] {
            assert!(allowed.check(url).is_ok(), "{url}");
        }
        for (url, why) in [
            ("http://127.0.0.1:8080/other", "matches no prefix"),
            ("http://127.0.0.1:8080/stepsister", "matches no prefix"),
            ("http://127.0.0.1:8081/steps/book", "matches no prefix"),
            ("http://127.0.0.1/steps/book", "matches no prefix"),
            ("http://127.0.0.2:8080/steps/book", "matches no prefix"),
            ("grpc://h:50052", "matches no prefix"),
            ("grpc://127.0.0.1:8080", "matches no prefix"),
            ("http://127.0.0.1:8080/steps/../admin", "\"..\""),
            ("http://127.0.0.1:8080/steps/./book", "\"..\""),
            ("http://127.0.0.1:8080/steps/%2E%2e/admin", "encoded"),
            ("http://127.0.0.1:8080/steps/..%2Fadmin", "encoded"),
            ("http://127.0.0.1:8080\\@evil/", "backslash"),
            ("http://me:pw@127.0.0.1:8080/steps/", "password"),
            ("http://127.0.0.1:8080@evil.example/steps/", "user name"),
            ("https://127.0.0.1:8080/steps/", "matches no prefix"),
            ("http://parcels.example:443/tls/a", "matches no prefix"),
            ("grpcs://h:50051", "matches no prefix"),
            ("file:///etc/passwd", "does not begin with https://"),
            ("http://127.0.0.1:8080/steps/#top", "fragment"),
            ("grpc://h", "host:port"),
            ("grpc://h:1/path", "host:port"),
            ("grpcs://h", "host:port"),
            ("steps", "not a URL"),
        ] {
            let refused = allowed.check(url).expect_err(url);
            assert!(refused.contains(why), "{url}: {refused}");
        }
        for (prefix, tls) in [
            ("http://h/", false),
            ("grpcs://h:1", true),
            ("https://h/", true),
        ] {
            assert_eq!(Allowed::read([prefix]).expect("valid").uses_tls(), tls);
        }
        let none = Allowed::default().check("http://h/").expect_err("none");
        assert!(none.contains("callbacks are disabled"), "{none}");
        for prefix in ["http://h/?q", "ftp://h/", "http://u@h/"] {
            assert!(Allowed::read([prefix]).is_err(), "{prefix}");
        }
    }

    #[test]
    fn loopback_allows_any_port_of_this_machine_and_no_other_host() {
        let allowed = Allowed::default().with_loopback(true);
        for (url, is_allowed) in [
            ("http://127.0.0.1:8080/a", true),
            ("http://LOCALHOST/a", true),
            ("http://[::1]:1/", true),
            ("grpc://127.0.0.2:1", true),
            ("http://localhost.example/", false),
            ("http://127.0.0.1.example/", false),
            ("http://192.0.2.1/", false),
        ] {
            assert_eq!(allowed.check(url).is_ok(), is_allowed, "{url}");
        }
    }

    #[test]
    fn allowed_network_matches_ip_addresses_but_not_host_names() {
        let networks = ["grpc://10.42.0.0/16", "grpcs://[fd00::]:9000/8"];
        let allowed = Allowed::read(networks).expect("valid");
        for (url, is_allowed) in [
            ("grpc://10.42.7.1:9000", true),
            ("grpcs://[fd12::1]:9000", true),
            ("grpcs://[fd12::1]:9001", false),
            ("grpc://10.43.0.1:9000", false),
            ("grpcs://10.42.7.1:9000", false),
            ("http://10.42.7.1:9000/", false),
            ("grpc://10.42.7.1.example:9000", false),
            ("grpc://010.42.7.1:9000", false),
        ] {
            assert_eq!(allowed.check(url).is_ok(), is_allowed, "{url}");
        }
        assert!(Allowed::read(["grpc://10.42.0.0/33"]).is_err());
    }

    #[test]
    fn refusal_explains_an_http_prefix_that_resembles_a_network() {
        for (prefix, resembles) in [
            ("http://10.0.0.0:8080/8", true),
            ("http://10.0.0.0/8:8080/steps", true),
            ("http://10.0.0.0/255.0.0.0", true),
            ("https://[fd00::]/8/", true),
            ("http://10.0.0.1/v8", false),
            ("http://h/8", false),
        ] {
            let allowed = Allowed::read([prefix]).expect("valid");
            assert!(allowed.check(prefix).is_ok(), "{prefix}");
            let refused = allowed.check("http://10.1.2.3:8080/a").expect_err(prefix);
            assert_eq!(refused.contains("not a network"), resembles, "{prefix}");
        }
    }

    #[test]
    fn prefix_marked_as_strict_about_idempotency_keys_must_be_in_the_allowlist() {
        let allowed = || Allowed::read(["http://h/steps/"]).expect("valid");
        let strict = allowed().with_strict(["http://h/steps/new/"]);
        let strict = strict.expect("below the prefix");
        for (url, is) in [("http://h/steps/new/a", true), ("http://h/steps/a", false)] {
            let url = strict.check(url).expect("allowed");
            assert_eq!(strict.is_strict(&url), is, "{url}");
        }
        for elsewhere in [
            "http://h/",
            "https://h/steps/",
            "http://h/steps/?q",
            "steps",
        ] {
            assert!(allowed().with_strict([elsewhere]).is_err(), "{elsewhere}");
        }
    }
}
