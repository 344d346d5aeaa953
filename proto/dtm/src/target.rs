//! Where the URL of a branch leads.

use crate::Error;

/// An action that begins so stands for all subscribers of a topic.
pub const TOPIC: &str = "topic://";

/// A URL in its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// `http://host/path?query`, or `https://…`.
    Http {
        /// All before the query.
        base: &'a str,
        /// It may hold a secret, and is never shown.
        query: Option<&'a str>,
    },
    /// `host:port/package.Service/Method`.
    Grpc {
        /// Host and port.
        place: &'a str,
        /// With its first slash.
        method: &'a str,
    },
}

impl<'a> Target<'a> {
    /// Reads a URL.
    ///
    /// # Errors
    /// If it has neither form.
    pub fn of(url: &'a str) -> Result<Self, Error> {
        let (base, query) = url
            .split_once('?')
            .map_or((url, None), |(base, query)| (base, Some(query)));
        if base.split('/').take(3).any(|part| part.contains('@')) {
            return Err(Error::Invalid(
                "a branch's URL has a login in it; send that in branch_headers".to_owned(),
            ));
        }
        if base.starts_with("http://") || base.starts_with("https://") {
            return Ok(Self::Http { base, query });
        }
        let is_name = |part: &str| {
            part.starts_with(|c: char| c != '.')
                && part
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || b"._".contains(&b))
        };
        match url.splitn(4, '/').collect::<Vec<_>>()[..] {
            [place, service, method] if query.is_none() && is_name(service) && is_name(method) => {
                Ok(Self::Grpc {
                    place,
                    method: &url[place.len()..],
                })
            }
            _ => Err(Error::Invalid(format!(
                "'{base:.200}' cannot be called; write http://HOST/PATH or HOST:PORT/package.Service/Method, \
                 with a host that DNS knows and not a name in a registry"
            ))),
        }
    }

    /// What people may see of a URL.
    #[must_use]
    pub fn shown(url: &str) -> &str {
        url.split_once('?').map_or(url, |(base, _)| base)
    }
}
