//! Opens one connection to a coordinator, with or without TLS.
//!
//! tonic's TLS feature stays disabled. Cargo would enable it for the whole application, and tonic
//! would then reject the application's `https` channels that use a custom connector.

use std::{fmt, io, net::IpAddr, sync::Arc};

use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::{
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint, Error},
};

use super::{Credentials, normalize_address};

/// An address, with the credentials as currently stored in their files.
pub struct Dialer {
    endpoint: Endpoint,
    tls: Option<TlsConnector>,
    /// The `authorization` header for requests.
    pub authorization: Option<AsciiMetadataValue>,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Dialer").field(self.endpoint.uri()).finish()
    }
}

impl Dialer {
    /// Loads the credential files.
    ///
    /// # Errors
    /// A human-readable message if a file is unusable or a token would be sent unencrypted.
    pub fn new(address: &str, credentials: &Credentials) -> Result<Self, String> {
        let address = normalize_address(address).map_err(|error| error.to_string())?;
        let origin = http::Uri::try_from(&address).map_err(|error| error.to_string())?;
        let (_, place) = address.split_once("://").unwrap_or_default();
        let endpoint =
            Endpoint::from_shared(format!("http://{place}")).map_err(|error| error.to_string())?;
        let (authorization, host) = (credentials.authorization()?, host(&origin));
        let is_loopback =
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let mut tls = None;
        if origin.scheme_str() == Some("https") {
            let mut config = credentials.tls()?;
            config.alpn_protocols = vec![b"h2".to_vec()];
            tls = Some(Arc::new(config).into());
        } else if authorization.is_some() && !is_loopback {
            return Err("a token is not sent without TLS; use an https:// address".to_owned());
        }
        Ok(Self {
            endpoint: endpoint.origin(origin),
            tls,
            authorization,
        })
    }

    /// Connects, after applying `tune` to the endpoint.
    ///
    /// # Errors
    /// Fails if the coordinator is unreachable or its certificate is rejected.
    pub async fn connect(&self, tune: impl FnOnce(Endpoint) -> Endpoint) -> Result<Channel, Error> {
        let endpoint = tune(self.endpoint.clone());
        let Some(tls) = self.tls.clone() else {
            return endpoint.connect().await;
        };
        let connector = tower::service_fn(move |to: http::Uri| {
            let tls = tls.clone();
            async move {
                let name = ServerName::try_from(host(&to).to_owned()).map_err(io::Error::other)?;
                let stream =
                    TcpStream::connect((host(&to), to.port_u16().unwrap_or_default())).await?;
                stream.set_nodelay(true)?;
                tls.connect(name, stream).await.map(TokioIo::new)
            }
        });
        endpoint.connect_with_connector(connector).await
    }
}

fn host(address: &http::Uri) -> &str {
    address.host().unwrap_or_default().trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_never_printed_and_needs_tls_off_loopback() {
        let credentials = Credentials::default().token("secret\r\n");
        let header = Dialer::new("[::1]:7700", &credentials)
            .unwrap()
            .authorization;
        assert!(!format!("{credentials:?} {header:?}").contains("secret"));
        assert_eq!(header.unwrap(), "Bearer secret");
        let plain = Dialer::new("http://tc.example:7700", &credentials);
        assert!(plain.unwrap_err().contains("https://"));
        let mixed_up = Dialer::new("[::1]:7700", &credentials.token_file("secret"));
        assert!(!mixed_up.unwrap_err().contains("secret"));
    }
}
