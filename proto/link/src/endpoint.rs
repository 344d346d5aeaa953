//! The address at which a process announces a service.

use std::net::IpAddr;

/// Whether others could call this address.
///
/// # Errors
/// What is wrong with it, to follow the words "the endpoint".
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
        return Err("is not a URL without a login; write it like http://stock-1:8001".to_owned());
    };
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => Err(format!(
            "{endpoint} is where to listen; name the address that others call"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_others_can_call_is_announced() {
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
