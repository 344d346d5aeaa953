//! Parses the URL of a branch.

use crate::Error;
#[cfg(doc)]
use crate::Service;

/// An action with this prefix addresses all subscribers of a topic.
pub const TOPIC: &str = "topic://";

/// A parsed URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// `http://host/path?query`, or `https://…`.
    Http {
        /// Everything before the query.
        base: &'a str,
        /// The query, which may contain a secret and is never displayed.
        query: Option<&'a str>,
    },
    /// `host:port/package.Service/Method`, or a service name followed by the method.
    Grpc {
        /// Host and port, or a name that [`Service::of`] parses.
        place: &'a str,
        /// The method, including its leading slash.
        method: &'a str,
    },
}

impl<'a> Target<'a> {
    /// Parses a URL.
    ///
    /// # Errors
    /// Fails if the URL has neither form.
    pub fn of(url: &'a str) -> Result<Self, Error> {
        let (base, query) = url
            .split_once('?')
            .map_or((url, None), |(base, query)| (base, Some(query)));
        if base.split('/').take(3).any(|part| part.contains('@')) {
            return Err(Error::Invalid(
                "a branch's URL contains credentials; send them in branch_headers".to_owned(),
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
        // go-zero appends the method to the whole name, which may end in a query.
        match url.rsplitn(3, '/').collect::<Vec<_>>()[..] {
            [method, service, place]
                if is_name(service)
                    && is_name(method)
                    && (place.contains("://") || !place.contains(['/', '?'])) =>
            {
                Ok(Self::Grpc {
                    place,
                    method: &url[place.len()..],
                })
            }
            _ => Err(Error::Invalid(format!(
                "'{base:.200}' cannot be called; use http://HOST/PATH, \
                 HOST:PORT/package.Service/Method or SCHEME://NAME/package.Service/Method"
            ))),
        }
    }

    /// Returns the part of a URL that is safe to display.
    #[must_use]
    pub fn shown(url: &str) -> &str {
        url.split_once('?').map_or(url, |(base, _)| base)
    }
}
