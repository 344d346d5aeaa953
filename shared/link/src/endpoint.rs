//! Validates the endpoint that a process announces for a service.

use std::net::IpAddr;

/// Checks that other processes could call this address.
///
/// # Errors
/// A description of the problem, worded to follow "the endpoint".
pub fn check_endpoint(endpoint: &str) -> Result<(), String> {
    let uri = endpoint
        .parse::<http::Uri>()
        .ok()
        .filter(|uri| uri.scheme().is_some());
    let Some(host) = uri
        .as_ref()
        .and_then(http::Uri::host)
        .filter(|_| !endpoint.contains('@'))
    else {
        return Err(
            "is not a URL, or contains credentials; use a URL like http://stock-1:8001".to_owned(),
        );
    };
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => Err(format!(
            "{endpoint} is a wildcard listen address; use the address that other services call"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_must_be_a_callable_url_without_credentials() {
        for good in ["http://stock-1:8001", "https://[::1]/", "http://10.0.0.7"] {
            assert_eq!(check_endpoint(good), Ok(()));
        }
        for bad in [
            "",
            "stock:8001",
            "http://0.0.0.0:8001",
            "http://[::]:1",
            "http://ann:secret@stock",
            "http://a b",
        ] {
            assert!(!check_endpoint(bad).unwrap_err().contains("secret"));
        }
    }
}
