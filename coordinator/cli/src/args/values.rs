//! Parses the addresses and lists that several commands take, and redacts arguments in errors.

use std::{cmp::Reverse, net::SocketAddr, str::FromStr};

use accede_connect::DatabaseUrl;
use accede_proto::secret::redact;
use accede_server::MemberName;

/// Parses an address to listen on.
pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse()
        .map_err(|_| "expected an IP address and a port, such as 127.0.0.1:6580 or [::]:6580")
}

/// Drops the white space around a URL, such as the line break of a secret that `echo` has made.
pub(crate) fn trimmed(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.trim().to_owned())
}

/// Parses HOST:PORT/DATABASE, or takes it from a database's URL.
pub(crate) fn database_address(text: &str) -> Result<String, String> {
    if text.contains("://") {
        return Ok(text.parse::<DatabaseUrl>()?.address());
    }
    let port = text
        .rsplit_once('/')
        .and_then(|(server, _)| server.rsplit_once(':'));
    match port.map(|(_, port)| port.parse::<u16>()) {
        Some(Ok(_)) if !text.contains('@') => Ok(text.trim().to_owned()),
        _ => Err("expected HOST:PORT/DATABASE, such as db-2:5432/stock, or a URL".to_owned()),
    }
}

/// Host names, separated by commas or spaces.
#[derive(Clone, Debug)]
pub(crate) struct Names(pub(crate) Vec<MemberName>);

impl FromStr for Names {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Reject a URL with credentials before splitting the list. Its password may contain a
        // comma, and the error for one piece would then show a part of the password.
        if text.contains('@') {
            return Err("a name must not contain an @".to_owned());
        }
        let names = text.split(',').flat_map(str::split_whitespace);
        let names: Vec<MemberName> = names.map(str::parse).collect::<Result<_, _>>()?;
        if names.is_empty() {
            Err("expected at least one name".to_owned())
        } else {
            Ok(Self(names))
        }
    }
}

/// Hides the passwords of command-line URLs that appear in an error message. An error quotes a URL
/// if the user gave it in the wrong position, for example in place of a name.
pub(crate) fn redact_arguments(error: &str) -> String {
    let mut values: Vec<String> = Vec::new();
    for argument in std::env::args_os().skip(1) {
        let argument = argument.to_string_lossy();
        let value = match argument.split_once('=') {
            Some((flag, value)) if flag.starts_with("--") => value,
            _ => &*argument,
        };
        // Only redact values that may be URLs. A plain name may contain an @ or a # too.
        if value.contains([':', '=']) {
            values.extend([value.to_owned(), value.escape_debug().to_string()]);
        }
    }
    values.sort_by_key(|value| Reverse(value.len()));
    values.iter().fold(error.to_owned(), |text, value| {
        text.replace(value, &redact(value))
    })
}
