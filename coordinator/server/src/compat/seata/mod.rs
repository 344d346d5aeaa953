//! The listener for unmodified Apache Seata clients. Each connection acts as an agent, and can also
//! begin and decide transactions.

mod branches;
mod connection;
mod go;
mod identity;
pub(crate) mod machines;
mod orders;
mod resources;
mod socket;
mod timeout;
mod transactions;

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64},
    },
};

use accede_core::{Resource, Xid};
use accede_seata::{BranchType, Failure, FailureCode, Reply, Request};
use parking_lot::Mutex;
use tokio::sync::SetOnce;

pub(crate) use self::connection::serve;
pub(crate) use self::go::GoClients;
pub(crate) use self::socket::Socket;
use self::{identity::Identity, timeout::AcceptInfo};
use crate::api::local_worker::LocalWorker;
use crate::{
    context::ServerContext,
    dispatch::sessions::BranchSession,
    wire::{
        convert::{self, Checked},
        refusal,
    },
};

/// The state of one connection from a Seata client.
struct Peer {
    context: Arc<ServerContext>,
    worker: Arc<LocalWorker>,
    from: IpAddr,
    accept_info: AcceptInfo,
    gap: Mutex<timeout::Gap>,
    registered: SetOnce<Identity>,
    /// The identity that applies until the client registers.
    unknown: Identity,
    /// Whether a frame has shown that the library is `seata-go`.
    is_go: AtomicBool,
    /// The frame id of the latest `RegisterTM` request that `seata-go` sent on this connection, or
    /// 0.
    last_register_tm: AtomicU32,
    session: Arc<BranchSession>,
    /// The client's own id for each resource. An id may contain a password, so it is written to the
    /// replicated log only for `seata-go`, which does not announce it again.
    resources: Mutex<HashMap<Resource, String>>,
    /// The internal names of the resources that the client has announced, including those for which
    /// this connection does not receive orders yet.
    announced: Mutex<HashSet<String>>,
    requests: AtomicU64,
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.context.seata_go.remove_connection(self.session.agent);
        self.context.orders.detach(&self.session);
    }
}

impl Peer {
    /// Handles a request. Returns `None` if the client must not get a response.
    async fn answer(&self, id: u32, request: Request) -> Option<Reply> {
        self.note_request(&request);
        let reply = match request {
            Request::GlobalBegin { timeout_ms, name } => Ok(Reply::GlobalBegin(
                self.begin(id, timeout_ms, name).await.map_err(failure),
            )),
            Request::GlobalCommit(xid) => match self.commit(&xid).await.transpose() {
                Some(status) => status.map(Reply::GlobalCommit),
                None => return self.client().not_committed(),
            },
            Request::GlobalRollback(xid) => self.roll_back(&xid).await.map(Reply::GlobalRollback),
            Request::GlobalStatus(xid) => self.status(&xid).await.map(Reply::GlobalStatus),
            Request::GlobalReport(xid, status) => self
                .report_machine(&xid, status)
                .await
                .map(Reply::GlobalReport),
            Request::BranchRegister(state) if state.kind == BranchType::StateMachine => Ok(
                Reply::BranchRegister(self.register_state(&state.xid).map_err(failure)),
            ),
            Request::BranchRegister(branch) => {
                Ok(Reply::BranchRegister(self.register(branch).await))
            }
            Request::GlobalLockQuery(rows) => Ok(Reply::GlobalLockQuery(
                self.are_free(&rows).await.map_err(failure),
            )),
            Request::BranchReport {
                xid,
                branch,
                status,
                data,
            } => Ok(Reply::BranchReport(
                self.report(&xid, branch, status, &data)
                    .await
                    .map_err(failure),
            )),
        };
        reply.map_or_else(
            |refusal| {
                // Log why the request was refused, because the Seata client will not show the
                // reason.
                tracing::warn!(
                    client = self.name(),
                    reason = refusal.message,
                    "refused a request from a Seata client"
                );
                self.client().error(refusal.message)
            },
            Some,
        )
    }
}

/// Parses an XID. Only the exact forms that this coordinator issues, with or without an address,
/// are accepted. The client writes the text into its undo record, so orders must be able to
/// reproduce it.
fn xid(text: &str) -> Checked<Xid> {
    let foreign = || {
        refusal::invalid(format!(
            "{text:.80} is not an XID that this coordinator issues to Seata clients; all \
             services in a transaction must use this coordinator"
        ))
    };
    let parsed = text.parse::<accede_proto::Xid>().ok();
    let parsed = parsed.filter(|_| !text.contains(|c: char| c.is_ascii_uppercase()));
    convert::xid(parsed.ok_or_else(foreign)?.as_u64())
}

fn is_plain(xid: &str) -> bool {
    !xid.contains(':')
}

fn xid_text(bits: u64, is_plain: bool) -> String {
    let spell = |xid: accede_proto::Xid| {
        if is_plain {
            xid.to_string()
        } else {
            xid.to_seata()
        }
    };
    accede_proto::Xid::from_u64(bits)
        .map(spell)
        .unwrap_or_default()
}

#[expect(clippy::boxed_local, reason = "passed to `map_err`")]
fn failure(refusal: Box<accede_proto::v1::Refusal>) -> Failure {
    Failure(FailureCode::Other, refusal.message)
}
