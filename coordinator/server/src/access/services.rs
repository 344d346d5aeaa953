//! The `callback_credentials` file, which tells how to sign calls to each service and which headers
//! to add. Signatures follow the Standard Webhooks specification.
//!
//! No error quotes the file, because any part of it may be a secret.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::{HeaderMap, HeaderName, HeaderValue};
use sha2::Sha256;
use toml::{Table, Value};
use url::Url;

use crate::{
    Error, ServerConfig, clock,
    config::{read_text, settings::setting},
    dispatch::callbacks::{Allowed, is_below, is_loopback},
};

/// The size range that the Standard Webhooks specification allows for a signing secret, in bytes.
const SECRET_BYTES: std::ops::RangeInclusive<usize> = 24..=64;
/// The minimum length of a value that is redacted from a service's responses. Shorter strings are
/// not secrets, and could match by chance.
const SHORTEST_HIDDEN: usize = 8;
/// Headers that the coordinator or its HTTP client sets, by name or by prefix.
const OWN_HEADERS: [&str; 6] = [
    "host",
    "connection",
    "content-length",
    "transfer-encoding",
    "te",
    "idempotency-key",
];
const OWN_PREFIXES: [&str; 4] = ["webhook-", "ce-", "accede-", "grpc-"];

/// The services that the coordinator has credentials for.
#[derive(Default)]
pub(crate) struct Services {
    /// Those in the file by their URL prefixes, the longest first.
    listed: Vec<(Url, Service)>,
    /// Any other service on this machine.
    loopback: Option<Service>,
}

struct Service {
    keys: Vec<Hmac<Sha256>>,
    headers: HeaderMap,
}

impl Services {
    pub(super) fn read(config: &ServerConfig) -> Result<Self, Error> {
        let mut services = Self::default();
        if let Some(path) = &config.callback_credentials {
            let allowed = config.callbacks()?;
            services = read_text(path)
                .and_then(|text| Self::parse(&text, &allowed))
                .map_err(|reason| setting("callback_credentials", &path.display(), reason))?;
        }
        // `ServerConfig::call_loopback` has checked the secrets.
        let secrets = config.loopback_secrets.iter();
        let keys: Vec<_> = secrets.flat_map(|secret| signing_key(secret)).collect();
        services.loopback = (!keys.is_empty()).then(|| Service {
            keys,
            headers: HeaderMap::new(),
        });
        Ok(services)
    }

    fn parse(text: &str, allowed: &Allowed) -> Result<Self, String> {
        let mut file: Table = text.parse().map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.unwrap_or_default().matches('\n').count() + 1;
            format!("line {line} is not valid TOML; values need double quotes")
        })?;
        let listed = match file.remove("service") {
            Some(Value::Array(listed)) if file.is_empty() => listed,
            _ => {
                return Err(
                    "it must consist of [[service]] sections, and have at least one".to_owned(),
                );
            }
        };
        let mut all: Vec<(Url, Service)> = Vec::new();
        for (number, entry) in (1..).zip(listed) {
            let (prefix, service) =
                Service::parse(entry, allowed).map_err(|why| format!("service {number}: {why}"))?;
            if all
                .iter()
                .any(|(earlier, _)| is_below(earlier, &prefix) && is_below(&prefix, earlier))
            {
                return Err(format!(
                    "service {number} has the url of an earlier one; merge them"
                ));
            }
            all.push((prefix, service));
        }
        all.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.path().len()));
        Ok(Self {
            listed: all,
            loopback: None,
        })
    }

    fn of(&self, url: &Url) -> Option<&Service> {
        let listed = self.listed.iter().find(|(prefix, _)| is_below(url, prefix));
        let loopback = || self.loopback.as_ref().filter(|_| is_loopback(url));
        listed.map(|(_, service)| service).or_else(loopback)
    }

    /// Adds the fixed headers and the signatures for a call to a service. `id` is the webhook id,
    /// which stays the same when the call is retried.
    pub(crate) fn sign(&self, url: &Url, id: &str, body: &[u8], headers: &mut HeaderMap) {
        let Some(service) = self.of(url) else { return };
        headers.extend(service.headers.clone());
        if service.keys.is_empty() {
            return;
        }
        let timestamp = (clock::wall().0 / 1_000).to_string();
        let signatures = service.signatures(id, &timestamp, body);
        for (name, value) in [
            ("webhook-id", id),
            ("webhook-timestamp", &timestamp),
            ("webhook-signature", &signatures),
        ] {
            // Omit a signature header whose value is not valid in HTTP. The receiver then refuses
            // the call.
            if let Ok(value) = value.parse() {
                headers.insert(name, value);
            }
        }
    }

    /// Returns whether one of the `offered` signatures of an action's URL was made with a secret of
    /// that URL's service, or `None` if the service has no secret.
    pub(crate) fn verifies(&self, url: &Url, signed: &str, offered: &str) -> Option<bool> {
        let service = self.of(url).filter(|service| !service.keys.is_empty())?;
        let mut offered = offered
            .split(' ')
            .filter_map(|signature| BASE64_STANDARD.decode(signature.strip_prefix("v1,")?).ok());
        Some(offered.any(|signature| {
            let mut expected = service.macs("action", "0", signed.as_bytes());
            expected.any(|mac| mac.verify_slice(&signature).is_ok())
        }))
    }

    /// Redacts the call's query and fixed header values from an error page that echoes them.
    pub(crate) fn redact(&self, url: &Url, text: &mut String) {
        let headers = self
            .of(url)
            .into_iter()
            .flat_map(|service| service.headers.values());
        let words = headers.flat_map(|value| value.to_str().unwrap_or_default().split(' '));
        let raw = url.query().unwrap_or_default().split(['&', '=']);
        let decoded = url.query_pairs().map(|(_, value)| value);
        for secret in words.chain(raw).map(Into::into).chain(decoded) {
            if secret.len() >= SHORTEST_HIDDEN {
                *text = text.replace(&*secret, "…");
            }
        }
    }
}

impl Service {
    fn parse(entry: Value, allowed: &Allowed) -> Result<(Url, Self), String> {
        let Value::Table(mut entry) = entry else {
            return Err("it is not a [[service]] section".to_owned());
        };
        let Some(Value::String(url)) = entry.remove("url") else {
            return Err(
                "it needs a URL prefix, such as url = \"https://mail.internal/\"".to_owned(),
            );
        };
        let keys = match entry.remove("secrets") {
            Some(Value::Array(secrets)) => secrets.iter().map(key).collect::<Result<_, _>>()?,
            Some(_) => return Err("secrets must be a list, such as [\"whsec_…\"]".to_owned()),
            None => Vec::new(),
        };
        let headers = match entry.remove("headers") {
            Some(Value::Table(headers)) => headers.iter().map(header).collect::<Result<_, _>>()?,
            Some(_) => {
                return Err("headers must be a table, such as { authorization = \"…\" }".to_owned());
            }
            None => HeaderMap::new(),
        };
        if !entry.is_empty() {
            return Err("it has a key other than url, secrets and headers".to_owned());
        }
        if keys.is_empty() && headers.is_empty() {
            return Err("it has neither secrets nor headers".to_owned());
        }
        let prefix = allowed.overlapping(&url);
        let prefix = prefix.map_err(|why| format!("its url {why}"))?;
        Ok((prefix, Self { keys, headers }))
    }

    fn macs(&self, id: &str, timestamp: &str, body: &[u8]) -> impl Iterator<Item = Hmac<Sha256>> {
        let head = format!("{id}.{timestamp}.");
        let keys = self.keys.iter().cloned();
        keys.map(move |key| key.chain_update(&head).chain_update(body))
    }

    fn signatures(&self, id: &str, timestamp: &str, body: &[u8]) -> String {
        let signatures = self.macs(id, timestamp, body).map(|signed| {
            format!(
                "v1,{}",
                BASE64_STANDARD.encode(signed.finalize().into_bytes())
            )
        });
        signatures.collect::<Vec<_>>().join(" ")
    }
}

fn key(secret: &Value) -> Result<Hmac<Sha256>, &'static str> {
    signing_key(secret.as_str().unwrap_or_default().trim())
}

pub(crate) fn signing_key(secret: &str) -> Result<Hmac<Sha256>, &'static str> {
    let bytes = BASE64_STANDARD.decode(secret.strip_prefix("whsec_").unwrap_or(secret));
    let bytes = bytes
        .ok()
        .filter(|bytes| SECRET_BYTES.contains(&bytes.len()));
    bytes
        .and_then(|bytes| Hmac::new_from_slice(&bytes).ok())
        .ok_or(
            "a secret must be whsec_ followed by 24 to 64 bytes in Base64; create one with: \
         echo whsec_$(openssl rand -base64 32)",
        )
}

fn header((name, value): (&String, &Value)) -> Result<(HeaderName, HeaderValue), String> {
    let name: HeaderName = name
        .parse()
        .map_err(|_| "the name of a header is not valid")?;
    let is_own = |prefix| name.as_str().starts_with(prefix);
    if OWN_HEADERS.contains(&name.as_str()) || OWN_PREFIXES.into_iter().any(is_own) {
        return Err(format!(
            "the coordinator sets the header {name} itself; remove it"
        ));
    }
    let value = value
        .as_str()
        .map(str::trim)
        .filter(|value| value.is_ascii());
    let value = value.and_then(|value| HeaderValue::from_str(value).ok());
    let mut value = value.ok_or_else(|| {
        format!("the value of the header {name} must be one line of ASCII in quotes")
    })?;
    value.set_sensitive(true);
    Ok((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "whsec_c2VjcmV0IHNlY3JldCBzZWNyZXQgc2VjcmV0";

    fn parse(text: &str) -> Result<Services, String> {
        let allowed = Allowed::read(["http://h/a/", "grpc://h:1"]).expect("valid");
        Services::parse(&text.replace("SECRET", SECRET), &allowed)
    }

    #[test]
    fn longest_url_prefix_selects_the_credentials() {
        let services = parse(
            "[[service]]\r\nurl = 'http://h/'\r\nsecrets = ['SECRET']\r\n\
             [[service]]\nurl = 'http://h/a/b'\n[service.headers]\nX-Api-Key = 'Key 12345678'",
        );
        let services = services.expect("valid");
        for (url, expected) in [
            ("http://h/a/b/c?d", "x-api-key"),
            (
                "http://h/a/bc",
                "webhook-id webhook-timestamp webhook-signature",
            ),
            ("http://h:81/a/b", ""),
        ] {
            let mut headers = HeaderMap::new();
            services.sign(&url.parse().expect("a URL"), "1", b"", &mut headers);
            let names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
            assert_eq!(names.join(" "), expected);
        }
        let mut page = "no /a/b?token=top%20secret (top secret) for Key 12345678".to_owned();
        services.redact(
            &"http://h/a/b?token=top%20secret".parse().expect("a URL"),
            &mut page,
        );
        assert_eq!(page, "no /a/b?token=… (…) for Key …");
    }

    #[test]
    fn invalid_credentials_file_is_reported_without_quoting_it() {
        for (rest, why) in [
            ("secrets = [SECRET]", "line 3 is not valid TOML"),
            ("secrets = 'SECRET'", "must be a list"),
            ("secret = ['SECRET']", "a key other than"),
            ("secrets = ['whsec_c2VjcmV0']", "24 to 64 bytes"),
            ("secrets = ['SECRET!']", "24 to 64 bytes"),
            ("secrets = []", "neither secrets nor headers"),
            ("headers = 'Authorization: SECRET'", "must be a table"),
            ("headers = { 'a: SECRET' = '' }", "name of a header"),
            ("headers = { a = \"SECRET\\nHost: b\" }", "one line"),
            ("headers = { Host = 'SECRET' }", "sets the header host"),
            (
                "secrets = ['SECRET']\n[[service]]\nurl = 'http://h/a'\nsecrets = ['SECRET']",
                "earlier one",
            ),
            (
                "secrets = ['SECRET']\n[[service]]\nurl = 'https://h/a'\nsecrets = ['SECRET']",
                "saga_callbacks",
            ),
            (
                "secrets = ['SECRET']\n[[service]]\nurl = 'http://h/a?SECRET'\nsecrets = ['SECRET']",
                "query",
            ),
        ] {
            let refused = parse(&format!("[[service]]\nurl = 'http://h/a/'\n{rest}")).err();
            let refused = refused.expect(rest);
            assert!(
                refused.contains(why) && !refused.contains("c2Vj"),
                "{refused}"
            );
        }
        for text in ["", "SECRET = 1", "[service]\nurl = 'http://h/'"] {
            assert!(
                parse(text).is_err_and(|why| why.contains("[[service]] sections")),
                "{text}"
            );
        }
    }
}
