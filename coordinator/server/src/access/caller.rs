//! Authenticates and authorizes each request against the clients file.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use accede_core::{BranchId, Xid, limits::MAX_NAME_BYTES};
use accede_proto::v1::{Refusal, refusal::Code::ResourceMismatch};
use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use http::{StatusCode, header::AUTHORIZATION};
use parking_lot::RwLock;
use tonic::{Code, Status};

use super::{
    PeerCertificate,
    clients::{Client, Clients, Right},
};
use crate::{
    cluster::Peers,
    context::ServerContext,
    net::{guard::is_grpc, json, method},
    wire::{convert::Checked, refusal},
};

/// The header that names the client of a request that a member has forwarded. It is trusted only on
/// a connection with a member's certificate.
pub(crate) const FORWARDED_FOR: &str = "accede-forwarded-for";

/// The header with the IP address of a forwarded request's client.
pub(crate) const FORWARDED_FROM: &str = "accede-forwarded-from";

/// Describes a request's client for operators: its name in the clients file or else its user agent,
/// and its IP address. Any client could send the header of a forwarded request, so the address that
/// the request really came from is always included.
pub(crate) fn describe_client<T>(request: &tonic::Request<T>) -> String {
    let header = |name| request.metadata().get(name)?.to_str().ok();
    let caller = Caller::of(request);
    let name = match caller.name() {
        "" => header("user-agent").and_then(|agent| agent.split(' ').next()),
        name => Some(name),
    };
    let name = name.unwrap_or("a client");
    let name = &name[..name.floor_char_boundary(MAX_NAME_BYTES / 2)];
    let peer = request
        .extensions()
        .get::<SocketAddr>()
        .map(|peer| peer.ip().to_canonical());
    match (
        header(FORWARDED_FROM).and_then(|ip| ip.parse::<IpAddr>().ok()),
        peer,
    ) {
        (Some(origin), Some(member)) => format!("{name} at {origin} (through {member})"),
        (None, Some(peer)) => format!("{name} at {peer}"),
        (_, None) => name.to_owned(),
    }
}

/// The client that sent a request. `None` if the request needs no authentication.
#[derive(Clone)]
pub(crate) struct Caller(Option<Arc<Client>>);

impl Caller {
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Self {
        let caller = request.extensions().get::<Self>();
        caller
            .expect("the `check` middleware wraps all routes")
            .clone()
    }

    pub(crate) fn name(&self) -> &str {
        self.0.as_ref().map_or("", |client| &client.name)
    }

    pub(crate) fn may(&self, right: Right) -> bool {
        self.0.as_ref().is_none_or(|client| client.may(right))
    }

    pub(crate) async fn revoked(&self) {
        match &self.0 {
            Some(client) => client.revoked.cancelled().await,
            None => std::future::pending().await,
        }
    }

    pub(crate) fn serves(&self, resource: &str) -> Checked<()> {
        if self.0.as_ref().is_none_or(|client| client.serves(resource)) {
            return Ok(());
        }
        let text = format!(
            "client {} is not allowed to serve {resource:?}; add that name after serve= in \
             the coordinator's clients file",
            self.name()
        );
        Err(Box::new(Refusal {
            resource: resource.to_owned(),
            ..refusal::new(ResourceMismatch, text)
        }))
    }

    /// Checks that the client is authorized to act as an agent for the branch's resource. An
    /// unknown branch passes, and is left to the state machine.
    pub(crate) fn serves_branch(
        &self,
        state: &RwLock<accede_core::State>,
        xid: Xid,
        branch: BranchId,
    ) -> Checked<()> {
        if self.0.is_none() {
            return Ok(());
        }
        let state = state.read();
        let found = state
            .transaction(xid)
            .and_then(|known| known.branch(branch));
        found.map_or(Ok(()), |known| self.serves(known.resource()))
    }
}

/// Middleware that authenticates and authorizes a request before it reaches any route.
pub(crate) async fn check(
    State(context): State<Arc<ServerContext>>,
    mut request: Request,
    next: Next,
) -> Response {
    let refused = match admit(&context, &request) {
        Ok(caller) => {
            request.extensions_mut().insert(caller);
            return next.run(request).await;
        }
        Err(refused) => refused,
    };
    // Report the failed login, except for a console request without a token: the console calls from
    // inside the process, and sends no token until a user logs in.
    match request.extensions().get::<SocketAddr>() {
        Some(peer) => context.access.refuse_login(peer, refused.message()),
        None if request.headers().contains_key(AUTHORIZATION) => {
            context
                .access
                .refuse_login(&"the console", refused.message());
        }
        None => {}
    }
    let status = match refused.code() {
        _ if is_grpc(request.headers()) => return refused.into_http(),
        _ if json::is_json(request.headers()) => return json::failure(&refused),
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        _ => StatusCode::FORBIDDEN,
    };
    (status, format!("{}\n", refused.message())).into_response()
}

fn admit(context: &ServerContext, request: &Request) -> Result<Caller, Status> {
    let clients = context.access.clients.read();
    let (Some(clients), (_, Some(right))) = (&*clients, method::of(request.uri().path())) else {
        return Ok(Caller(None));
    };
    let client =
        identify(clients, context.peers.as_ref(), request).map_err(Status::unauthenticated)?;
    if !client.may(right) {
        return Err(Status::permission_denied(format!(
            "client {} needs the role {} for this request; use the token of a client that has it, or \
             add it in the coordinator's clients file",
            client.name,
            right.role()
        )));
    }
    Ok(Caller(Some(Arc::clone(client))))
}

fn identify<'a>(
    clients: &'a Clients,
    peers: Option<&Peers>,
    request: &Request,
) -> Result<&'a Arc<Client>, &'static str> {
    let header = |name: &str| request.headers().get(name)?.to_str().ok();
    if let Some(value) = header(AUTHORIZATION.as_str()) {
        let bearer = value
            .split_once(' ')
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let (_, token) =
            bearer.ok_or("the Authorization header must have the form: Bearer TOKEN")?;
        let unknown = "unknown token: its hash is not in the coordinator's clients file";
        return clients.with_token(token.trim()).ok_or(unknown);
    }
    let peer_certificate = request
        .extensions()
        .get::<PeerCertificate>()
        .cloned()
        .unwrap_or_default();
    let is_member = || peers.is_some_and(|peers| peers.includes(&peer_certificate));
    let client = match header(FORWARDED_FOR) {
        Some(name) if is_member() => clients.named(name),
        _ => clients.with_certificate(&peer_certificate),
    };
    client.ok_or(
        "the coordinator needs a token, or a certificate for a name in its clients file; set \
         ACCEDE_CLIENT_TOKEN_FILE, or ACCEDE_CLIENT_CERTIFICATE and ACCEDE_CLIENT_KEY",
    )
}
