//! The listeners for DTM's SDKs. A gid becomes the key of a transaction:
//!
//! | DTM | Accede |
//! |---|---|
//! | saga | a plan |
//! | TCC, XA | callback branches, added one by one; submit and abort decide, and the branches finish in order |
//! | message | callback branches that commit in order |
//! | check-back | a plan whose only step is the query. A submit resolves it instead of the service |
//! | workflow | the query resumes it and stores its result; its progress is stored as branches without URLs |

mod begin;
pub(crate) mod callbacks;
mod grpc;
mod http;
mod query;
pub(crate) mod services;
mod topics;
pub(crate) mod transaction;
mod verbs;

use std::{net::IpAddr, sync::Arc};

use accede_core::{Command, Reply, Transaction, Xid};
use accede_dtm::{Error, wire::dtm_server::DtmServer};
use accede_proto::v1::{Refusal, refusal::Code};
use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{Method, Version, header::ORIGIN},
    middleware::from_fn,
    response::{IntoResponse as _, Response},
};
use tonic::service::Routes;
use tower::ServiceExt as _;

use self::{http::Verb, transaction::DtmTransaction};
use crate::api::local_worker::LocalWorker;
use crate::{context::ServerContext, limits::DTM_BYTES, net::guard};

type Result<T = ()> = std::result::Result<T, Error>;

/// The XID and the gid of one transaction.
type XidAndGid<'a> = (Xid, &'a str);

#[derive(Clone)]
struct DtmService {
    context: Arc<ServerContext>,
    worker: Arc<LocalWorker>,
}

/// Handles the requests on a DTM port. Both ports serve HTTP as well as gRPC.
pub(crate) struct Requests {
    service: DtmService,
    listen: IpAddr,
    others: Router,
}

impl Requests {
    pub(crate) fn new(
        context: Arc<ServerContext>,
        worker: Arc<LocalWorker>,
        listen: IpAddr,
    ) -> Arc<Self> {
        let service = DtmService { context, worker };
        let grpc =
            Routes::new(DtmServer::new(service.clone()).max_decoding_message_size(DTM_BYTES));
        let grpc = grpc
            .into_axum_router()
            .route_layer(from_fn(guard::only_grpc))
            .reset_fallback();
        let others = http::routes(service.clone()).merge(grpc).with_state(());
        Arc::new(Self {
            service,
            listen,
            others,
        })
    }

    pub(crate) async fn answer(self: Arc<Self>, request: Request<Body>) -> Response {
        if !is_from_grpc_client(&request)
            && let Some(refusal) = guard::refusal(self.listen, &request)
        {
            return refusal;
        }
        match Verb::of(&request) {
            Some(verb) => verb.answer(&self.service, request).await,
            None => Box::pin(self.others.clone().oneshot(request))
                .await
                .into_response(),
        }
    }
}

/// Whether a request is a gRPC call that cannot come from a browser. Such a call may name any host,
/// because go-zero and Kratos send the name that they looked up.
///
/// The content type alone proves nothing, because a page may send any type to its own rebound name.
/// But no browser speaks HTTP/2 without TLS, and every POST from a browser has an `Origin`.
fn is_from_grpc_client(request: &Request<Body>) -> bool {
    request.version() == Version::HTTP_2
        && request.method() == Method::POST
        && guard::is_grpc(request.headers())
        && !request.headers().contains_key(ORIGIN)
}

impl DtmService {
    /// Reads a transaction by its gid. This needs no read barrier, because the state holds only
    /// durable entries and decisions are final.
    fn inspect<T>(
        &self,
        gid: &str,
        inspect: impl FnOnce(&DtmTransaction<'_>) -> Result<T>,
    ) -> Result<T> {
        let state = self.context.state.read();
        inspect(&known(state.transaction_by_key(gid), gid)?)
    }

    /// Like [`Self::inspect`], but looks the transaction up by its XID, which is faster than by its
    /// gid.
    fn inspect_by_xid<T>(
        &self,
        (xid, gid): XidAndGid<'_>,
        inspect: impl FnOnce(&DtmTransaction<'_>) -> Result<T>,
    ) -> Result<T> {
        let state = self.context.state.read();
        inspect(&known(state.transaction(xid), gid)?)
    }

    async fn log(&self, command: Command) -> Result {
        let xid = command.xid();
        let take = |reply| match reply {
            Reply::Refused(_) => Err(reply),
            _ => Ok(()),
        };
        self.context
            .execute_with(command, (xid, None), take)
            .await
            .map_err(|refusal| error(*refusal))
    }
}

fn known<'a>(transaction: Option<&'a Transaction>, gid: &str) -> Result<DtmTransaction<'a>> {
    transaction.and_then(DtmTransaction::of).ok_or_else(|| {
        Error::Unknown(format!(
            "gid {gid} was never prepared here, or has ended and been forgotten; see the \
             retention setting"
        ))
    })
}

fn error(refusal: Refusal) -> Error {
    match refusal.code() {
        Code::AlreadyDecided => Error::Failure(refusal.message),
        Code::DifferentContent => Error::Invalid(
            "this branch_id was already registered with different URLs or data; give each branch \
         its own id"
                .to_owned(),
        ),
        Code::Invalid | Code::TooLarge => Error::Invalid(refusal.message),
        _ => Error::Unknown(refusal.message),
    }
}

fn new_gid() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}
