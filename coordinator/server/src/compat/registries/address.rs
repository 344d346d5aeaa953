//! The address under which the daemon registers itself in a service registry.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
};

/// The address at which clients reach a listener. A host name is registered unresolved, and each
/// client resolves it.
#[derive(Clone)]
pub(super) struct Address {
    /// A host name, or an IP address without brackets.
    pub(super) host: String,
    pub(super) port: u16,
}

impl Address {
    /// Parses the `address` parameter of a registry's URL. A missing host or port is taken from the
    /// listener.
    pub(super) fn parse(text: &str, listener: SocketAddr) -> Result<Self, String> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Self::from(address).with_port(&address.port().to_string());
        }
        let mut address = Self::from(listener);
        let bare = text.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
        if let Ok(ip) = bare.unwrap_or(text).parse::<IpAddr>() {
            address.host = ip.to_string();
            return Ok(address);
        }
        let (host, port) = text.split_once(':').unzip();
        match host.unwrap_or(text) {
            // Go writes a port without a host as `:PORT`.
            "" if port.is_some() => {}
            name if is_host_name(name) => name.clone_into(&mut address.host),
            _ => return Err(MALFORMED.into()),
        }
        match port {
            Some(port) => address.with_port(port),
            None => Ok(address),
        }
    }

    fn with_port(self, port: &str) -> Result<Self, String> {
        let port = port.parse().ok().filter(|&port| port != 0);
        let port = port.ok_or(MALFORMED)?;
        Ok(Self { port, ..self })
    }

    pub(super) fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }
}

const MALFORMED: &str = "address must be one host name or IP address, optionally with a port from \
    1 to 65535, as in address=accede-1:36790";

/// Returns whether `name` is a valid host name. Allows underscores, which occur in the names of
/// Docker Compose services. Refuses a numeric last label, which is a port without its host or a
/// mistyped IP address.
fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let mut labels = name.strip_suffix('.').unwrap_or(name).rsplit('.');
    let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    !labels.clone().next().is_some_and(is_number)
        && labels.all(|label| !label.is_empty() && label.bytes().all(is_allowed))
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self {
            host: address.ip().to_string(),
            port: address.port(),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip() {
            Some(ip) => write!(formatter, "{}", SocketAddr::new(ip, self.port)),
            None => write!(formatter, "{}:{}", self.host, self.port),
        }
    }
}
