//! Decides whether this member or the leader handles a request.

use std::{
    future::pending,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use accede_log::cluster;
use accede_proto::{header, v1::refusal::Code};
use axum::{
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use tokio::time::sleep;
use tonic::Status;

use super::{Peers, forward::Forwarder};
use crate::{
    access::FORWARDED_FOR,
    clock,
    context::ServerContext,
    limits::{AWAIT_LEADER, LEADER_LOOK, STANDBY_CONNECTION},
    net::method::{self, Kind},
    wire::refusal,
};

#[derive(Clone)]
pub(crate) struct Router {
    context: Arc<ServerContext>,
    /// `None` on a single node.
    forwarder: Option<Arc<Forwarder>>,
}

impl Router {
    pub(crate) fn new(context: &Arc<ServerContext>) -> Self {
        let forwarder = context.peers.clone().map(|peers| {
            let access = Arc::clone(&context.access);
            Arc::new(Forwarder::new(peers, access, context.config.log()))
        });
        Self {
            context: Arc::clone(context),
            forwarder,
        }
    }
}

pub(crate) enum Leader {
    Here,
    At(cluster::Leader),
    Nobody,
}

pub(crate) fn is_local<T>(request: &tonic::Request<T>) -> bool {
    request
        .metadata()
        .get(header::READ)
        .is_some_and(|how| how == header::LOCAL)
}

/// Middleware for the gRPC routes that handles a request locally, forwards it or redirects it.
pub(crate) async fn route(
    State(Router { context, forwarder }): State<Router>,
    request: Request,
    next: Next,
) -> Response {
    let (kind, _) = method::of(request.uri().path());
    match request
        .headers()
        .get(header::READ)
        .filter(|_| kind == Kind::Read)
    {
        Some(how) if how == header::LOCAL => {
            let age = context
                .peers
                .as_ref()
                .map_or(Some(Duration::ZERO), Peers::behind);
            let age = age.map(|age| age.as_millis().to_string());
            return with(next.run(request).await, header::AGE_MS, age);
        }
        Some(how) if how != header::LINEARIZABLE => {
            let text = format!("the accede-read header is {how:?}; send local or linearizable");
            return Status::invalid_argument(text).into_http();
        }
        _ => {}
    }
    let Some(forwarder) = forwarder.filter(|_| kind != Kind::Own) else {
        if kind == Kind::Read {
            context.unlogged_begins.logged().await;
        }
        return next.run(request).await;
    };
    let peers = &forwarder.peers;
    let leader = await_leader(&context, peers).await;
    // Forward only once, because two members may each take the other for the leader. A member that
    // is shutting down cannot lead again, so it may forward a second time.
    let can_forward =
        !request.headers().contains_key(FORWARDED_FOR) || context.is_resigning.load(Relaxed);
    match (kind, leader) {
        // The leader advertises the same address as this member, as behind a shared load balancer.
        // A redirect could lead back here, so forward the session instead.
        (Kind::Session, Leader::At(leader)) if can_forward && leader.address == peers.address() => {
            forwarder.forward_session(request, &leader).await
        }
        // Redirect the session: this follower's handler refuses the opening frame, and a response
        // header names the leader.
        (Kind::Session, Leader::At(leader)) => with(
            next.run(request).await,
            header::LEADER,
            Some(leader.address),
        ),
        (Kind::Session, Leader::Here) => {
            let present = peers.candidates().filter(|one| one.is_present);
            let mut addresses: Vec<_> = present.map(|one| one.address).collect();
            addresses.dedup();
            with(
                next.run(request).await,
                header::MEMBERS,
                Some(addresses.join(",")),
            )
        }
        (Kind::Read, Leader::Here) => match context.read(|_| ()).await {
            Ok(()) => next.run(request).await,
            Err(_) => no_leader(&context, peers),
        },
        (_, Leader::Here) => next.run(request).await,
        (_, Leader::At(leader)) if can_forward => with(
            forwarder.forward(request, &leader).await,
            header::LEADER,
            Some(leader.address),
        ),
        _ => no_leader(&context, peers),
    }
}

/// Waits for an election to end, so that clients do not have to retry.
pub(crate) async fn await_leader(context: &ServerContext, peers: &Peers) -> Leader {
    let until = clock::now() + AWAIT_LEADER;
    loop {
        if context.leader_epoch().is_some() && !context.is_resigning.load(Relaxed) {
            return Leader::Here;
        }
        let is_over = clock::now() >= until;
        if let Some(leader) = peers
            .leader()
            .filter(|_| is_over || !peers.is_leader_late())
        {
            return Leader::At(leader);
        }
        if is_over || !peers.expects_leader() || context.end_sessions.is_cancelled() {
            return Leader::Nobody;
        }
        sleep(LEADER_LOOK).await;
    }
}

/// Completes when a client's connection should be closed. An instance without a peer port can only
/// serve while it leads, so otherwise the client must let the load balancer choose again.
pub(crate) async fn until_useless(context: Arc<ServerContext>) {
    if !context.config.is_isolated {
        return pending().await;
    }
    if context.leader_epoch().is_none() {
        sleep(STANDBY_CONNECTION).await;
    }
    context.leadership_ended().await;
}

/// Why this daemon can neither handle a request nor pass it on.
pub(crate) fn why_no_leader(context: &ServerContext, peers: &Peers) -> String {
    let name = peers.name();
    if let Some(trouble) = peers.trouble() {
        return format!("{name} cannot serve: {trouble}");
    }
    if context.config.is_isolated {
        return format!("{name} is not the leader, and forwards nothing with peer_listen = off");
    }
    if peers.member().is_none() {
        return format!("{name} has no leader that it can reach");
    }
    let (all, present) = peers.voters();
    let missing = peers.status().into_iter().filter(|one| !one.is_present);
    let missing: String = missing
        .map(|one| format!(", {} does not", one.name))
        .collect();
    format!("{name} has no leader: {present} of {all} members respond{missing}")
}

fn no_leader(context: &ServerContext, peers: &Peers) -> Response {
    let text = format!(
        "{}. Nothing was done; retry here or on another {}, and see `accede cluster status`",
        why_no_leader(context, peers),
        peers.member().map_or("instance", |_| "member")
    );
    refusal::status(&refusal::new(Code::NotLeader, text)).into_http()
}

fn with(mut response: Response, name: &'static str, value: Option<String>) -> Response {
    if let Some(value) = value.and_then(|value| value.try_into().ok()) {
        response.headers_mut().insert(name, value);
    }
    response
}
