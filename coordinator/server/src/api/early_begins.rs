//! Answers a unary begin before it is durable, if the caller has asked for that.
//!
//! The begin shares the fsync of the transaction's first request. If it is lost, that request is
//! refused, so nothing of the transaction takes effect.

use std::sync::Arc;

use accede_core::{Command, Xid};
use accede_proto::v1::BeginRequest;
use tonic::Request;

use super::local_worker::{LocalWorker, Owner};
use crate::{
    context::ServerContext,
    pipeline::queue::Job,
    wire::{
        convert::{self, Checked},
        refusal,
        submit_error::SubmitError,
    },
};

pub(super) struct EarlyBegins {
    context: Arc<ServerContext>,
    worker: Arc<LocalWorker>,
}

impl EarlyBegins {
    pub(super) fn new(context: &Arc<ServerContext>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            worker: LocalWorker::new(Arc::clone(context), Owner::ThisLeader),
        })
    }

    pub(super) fn serves(&self, request: &Request<BeginRequest>) -> bool {
        let how = request.metadata().get("accede-begin");
        how.is_some_and(|how| how == "early") && self.context.leader_epoch().is_some()
    }

    pub(super) async fn begin(self: &Arc<Self>, client: &str, wire: BeginRequest) -> Checked<Xid> {
        let mut is_admitted = false;
        let job = |process, xid, to| {
            let begin =
                convert::begin_parts(xid, wire.name, wire.timeout_ms, wire.parent, process)?;
            let will_succeed = self.context.state.read().will_admit(&begin);
            is_admitted = will_succeed && self.context.unlogged_begins.admit(xid);
            if is_admitted {
                self.context.with_calls(|calls| {
                    calls.note_session(xid.worker(), 0);
                    calls.note_begin(xid);
                });
            }
            Ok(if is_admitted {
                Job::Deferred(Command::Begin(begin), to)
            } else {
                Job::Command(Command::Begin(begin), to)
            })
        };
        let (xid, answer) = self.worker.submit(client, wire.require_proof, job).await?;
        // The queue refuses at once, under overload and during a shutdown.
        let is_early = is_admitted && answer.is_empty();
        let this = Arc::clone(self);
        let logged = tokio::spawn(async move {
            let begun = this.worker.logged(xid, answer).await;
            this.context.unlogged_begins.settle(xid, begun.is_ok());
            if is_early && let Err(refusal) = &begun {
                let reason = &refusal.message;
                tracing::warn!(%xid, reason, "a begin may be lost; its requests are then refused");
            }
            begun
        });
        if is_early {
            return Ok(xid);
        }
        let stopped = |_| refusal::of_submit_error(&SubmitError::ShuttingDown);
        logged.await.map_err(stopped)?
    }
}
