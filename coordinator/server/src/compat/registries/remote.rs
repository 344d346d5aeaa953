//! The URL of a registry, and HTTP requests to its hosts.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;
use http::{Method, Request, StatusCode, header, uri::Authority};
use http_body_util::{BodyExt as _, Full, Limited};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{
    net::{UdpSocket, lookup_host},
    time::timeout,
};
use tower::BoxError;
use url::form_urlencoded;

use super::{Result, address::Address};
use crate::{
    config::read_text,
    dispatch::callbacks::{Trust, http as client, trust::reason},
    limits::{MESSAGE_BYTES, REGISTRY_TIMEOUT},
};

const COMMON_PARAMETERS: &[&str] = &["address", "username", "password_file"];

/// A registry, configured as `KIND[+https]://HOST:PORT[,HOST:PORT…][/PATH][?NAME=VALUE…]`.
pub(super) struct Remote {
    kind: String,
    has_tls: bool,
    pub(super) hosts: Vec<String>,
    /// The path, without leading or trailing slashes.
    pub(super) path: String,
    /// Set if the path is a lone slash: whether it currently stands for no context path, rather than
    /// for the default one.
    pub(super) is_at_root: Option<AtomicBool>,
    parameters: HashMap<String, String>,
    /// The address of this daemon's Seata or DTM listener, if it is to be registered in this
    /// registry.
    listener: Option<Address>,
    client: client::Client,
    /// The index of the host that responded last.
    current: AtomicUsize,
    /// The access token from the last login.
    pub(super) token: Mutex<Option<String>>,
}

/// An HTTP request to a registry, which can be sent to any of its hosts.
pub(super) struct Call<'a> {
    pub(super) method: Method,
    pub(super) path: &'a str,
    pub(super) authorization: Option<&'a str>,
    pub(super) content_type: &'static str,
    pub(super) body: String,
}

pub(super) struct Response(pub(super) StatusCode, Bytes);

impl Response {
    /// The body of a successful response, or null if it has none.
    pub(super) fn json(&self) -> Result<Value> {
        match self.success()? {
            [] => Ok(Value::Null),
            body => serde_json::from_slice(body).map_err(|_| self.foreign()),
        }
    }

    /// Requires exactly this status and body, because a login page or another server may also
    /// return 200.
    pub(super) fn require(&self, status: StatusCode, body: &str) -> Result {
        if self.success()? == body.as_bytes() && self.0 == status {
            Ok(())
        } else {
            Err(self.foreign())
        }
    }

    fn success(&self) -> Result<&[u8]> {
        if self.0.is_success() {
            Ok(self.1.trim_ascii())
        } else {
            Err(self.shown().into())
        }
    }

    pub(super) fn foreign(&self) -> BoxError {
        let shown = self.shown();
        format!("this is not the registry's response, so check its port and path; {shown}").into()
    }

    fn shown(&self) -> String {
        let text = String::from_utf8_lossy(&self.1);
        format!("it returned {}: {:.200}", self.0, text.trim())
    }
}

impl Remote {
    pub(super) fn read(url: &str, known: &[&str], ca: Option<&Path>) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").ok_or("it is not a URL")?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        // If a password contains a slash or a question mark, its `@` ends up in the path or in the
        // first parameter's name.
        let first_name = query.split(['=', '&']).next().unwrap_or_default();
        if rest.contains('@') || first_name.contains('@') {
            return Err(
                "it must not contain a login; add ?username=NAME&password_file=PATH".into(),
            );
        }
        let has_port = |host: &str| {
            host.parse::<Authority>()
                .is_ok_and(|at| at.port().is_some())
        };
        if !hosts.split(',').all(has_port) {
            return Err("each host must have the form HOST:PORT".into());
        }
        let pairs = form_urlencoded::parse(query.as_bytes());
        let known = [known, COMMON_PARAMETERS].concat();
        // Name only the first unknown parameter. Later ones may be pieces of its value, which may
        // be a password.
        if let Some((name, _)) = pairs
            .into_iter()
            .find(|(name, _)| !known.contains(&&**name))
        {
            return Err(format!(
                "it has no parameter {name:?}; use {}",
                known.join(", ")
            ));
        }
        let kind = scheme.trim_end_matches("+https");
        if kind.contains('+') {
            return Err("only +https can follow the kind of registry".into());
        }
        let remote = Self {
            kind: kind.to_owned(),
            has_tls: kind != scheme,
            hosts: hosts.split(',').map(str::to_owned).collect(),
            path: path.trim_matches('/').to_owned(),
            is_at_root: (path.is_empty() && rest.ends_with('/')).then(|| true.into()),
            parameters: pairs.into_owned().collect(),
            listener: None,
            client: client::client(Trust::read(kind != scheme, ca)?.http()),
            current: AtomicUsize::new(0),
            token: Mutex::default(),
        };
        remote.login()?;
        Ok(remote)
    }

    /// Sets the listener to register. Refuses an address that the registry's clients could not
    /// reach.
    pub(super) fn announcing(
        mut self,
        key: &str,
        listener: Option<SocketAddr>,
    ) -> Result<Self, String> {
        let listener = listener.ok_or(format!("there is nothing to register; set {key}"))?;
        let is_local = |host: &String| {
            host.starts_with("localhost:")
                || host
                    .parse::<SocketAddr>()
                    .is_ok_and(|at| at.ip().is_loopback())
        };
        self.listener = Some(match self.parameters.get("address") {
            Some(address) => Address::parse(self.without_scheme(address)?, listener)?,
            None if listener.ip().is_loopback() && !self.hosts.iter().all(is_local) => {
                return Err(format!(
                    "other hosts cannot reach {listener}; change {key}, or add ?address=HOST"
                ));
            }
            None => listener.into(),
        });
        Ok(self)
    }

    /// Strips the scheme from an address, which Kratos writes as a URL.
    fn without_scheme<'a>(&self, address: &'a str) -> Result<&'a str, &'static str> {
        match (address.split_once("://"), &*self.kind) {
            (None, _) => Ok(address),
            (Some(("grpc", rest)), "etcd") => Ok(rest
                .trim_end_matches("?isSecure=false")
                .trim_end_matches('/')),
            (Some(_), "etcd") => Err(
                "the clients in etcd call the DTM listener by gRPC without TLS; write address as \
                 HOST:PORT or grpc://HOST:PORT",
            ),
            (Some(_), _) => Err("Seata's clients cannot dial a URL; write address as HOST:PORT"),
        }
    }

    pub(super) fn announces(&self) -> bool {
        self.listener.is_some()
    }

    pub(super) fn name(&self) -> String {
        format!("{}://{}", self.kind, self.hosts.join(","))
    }

    /// Puts the context path before a route. The default one is named after the kind of registry.
    pub(super) fn in_context(&self, route: &str) -> String {
        match (&self.is_at_root, &*self.path) {
            (Some(is_at_root), _) if is_at_root.load(Relaxed) => route.to_owned(),
            (_, "") => format!("{}/{route}", self.kind),
            (_, context) => format!("{context}/{route}"),
        }
    }

    pub(super) fn parameter<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self.parameters.get(name).map_or(default, String::as_str)
    }

    /// Returns the user name and password. The file is read for each login, so the password can be
    /// rotated.
    pub(super) fn login(&self) -> Result<Option<(&str, String)>, String> {
        match ["username", "password_file"].map(|name| self.parameters.get(name)) {
            [None, None] => Ok(None),
            [Some(user), Some(file)] => {
                let text = read_text(file.as_ref());
                let text = text.map_err(|why| format!("the file {file} cannot be read: {why}"))?;
                Ok(Some((user, text.trim_end_matches(['\r', '\n']).to_owned())))
            }
            _ => Err("username and password_file must be given together".into()),
        }
    }

    /// The address to register. For a listener on all interfaces, this is the local address from
    /// which the registry is reached.
    pub(super) async fn own_address(&self) -> Result<Address> {
        let listener = self.listener.as_ref().ok_or("there is no listener")?;
        let Some(all) = listener.ip().filter(IpAddr::is_unspecified) else {
            return Ok(listener.clone());
        };
        for host in &self.hosts {
            let found = lookup_host(host).await.into_iter().flatten();
            for registry in found.filter(|at| at.is_ipv4() || all.is_ipv6()) {
                let any: IpAddr = match registry {
                    SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                    SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
                };
                // Connecting a UDP socket sends nothing. It only makes the OS choose the local
                // address from which the registry is reached.
                let socket = UdpSocket::bind((any, 0)).await?;
                if socket.connect(registry).await.is_ok() {
                    return Ok(SocketAddr::new(socket.local_addr()?.ip(), listener.port).into());
                }
            }
        }
        Err("its hosts cannot be resolved or have no route".into())
    }

    /// Tries the hosts in turn until one responds without a server error.
    pub(super) async fn call(&self, call: &Call<'_>) -> Result<Response> {
        let mut last = Err("it has no hosts".into());
        let first = self.current.load(Relaxed);
        for index in (first..first + self.hosts.len()).map(|n| n % self.hosts.len()) {
            let host = &self.hosts[index];
            last = match timeout(REGISTRY_TIMEOUT, self.send(host, call)).await {
                Ok(Ok(response)) if !response.0.is_server_error() => {
                    self.current.store(index, Relaxed);
                    return Ok(response);
                }
                Ok(Ok(response)) => Ok(response),
                Ok(Err(error)) => {
                    Err(format!("{host} cannot be reached: {}", reason(&*error)).into())
                }
                Err(_) => Err(format!("{host} did not respond within {REGISTRY_TIMEOUT:?}").into()),
            };
        }
        last
    }

    async fn send(&self, host: &str, call: &Call<'_>) -> Result<Response> {
        let scheme = if self.has_tls { "https" } else { "http" };
        let mut request = Request::builder()
            .method(&call.method)
            .uri(format!("{scheme}://{host}/{}", call.path))
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, call.content_type)
            .header(header::CONTENT_LENGTH, call.body.len());
        if let Some(value) = call.authorization {
            request = request.header(header::AUTHORIZATION, value);
        }
        let request = request.body(Full::from(call.body.clone()))?;
        let (head, body) = self.client.request(request).await?.into_parts();
        let body = Limited::new(body, MESSAGE_BYTES).collect().await?;
        Ok(Response(head.status, body.to_bytes()))
    }
}
