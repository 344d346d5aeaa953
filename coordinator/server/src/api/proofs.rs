//! Hands out the proofs of XIDs and their key, and checks those that called services cannot.

use accede_core::{Command, State, Transaction, Whereabouts, Xid};
use accede_proto::{
    ProofKey,
    v1::{BeginResponse, CheckedProof, ProofCheck},
};
use bytes::Bytes;
use tokio::time::sleep;

use crate::{
    clock,
    context::ServerContext,
    limits::{BEGIN_PAUSE, CALL_PAUSE, CALL_WAIT},
    pipeline::{queue::Job, reply_to::ReplyTo},
    wire::{
        convert::{self, Checked},
        refusal,
        submit_error::SubmitError,
    },
};

fn key(context: &ServerContext) -> Option<ProofKey> {
    context.state.read().proof_key().map(ProofKey)
}

pub(super) fn wire_key(context: &ServerContext) -> Bytes {
    key(context).map_or_else(Bytes::new, |key| Bytes::copy_from_slice(&key.0))
}

/// What must be queued together with a begin.
pub(super) fn waiver(xid: Xid, require_proof: bool) -> Option<Job> {
    (!require_proof).then_some(Job::Deferred(Command::WaiveProof(xid), ReplyTo::Nobody))
}

pub(super) fn begun(context: &ServerContext, xid: u64) -> BeginResponse {
    let both = key(context).zip(accede_proto::Xid::from_u64(xid));
    BeginResponse {
        xid,
        proof: both.map(|(key, xid)| key.prove(xid)).unwrap_or_default(),
        proof_key: wire_key(context),
    }
}

pub(super) async fn check(context: &ServerContext, asked: &ProofCheck) -> Checked<CheckedProof> {
    let key = key(context).ok_or_else(|| refusal::of_submit_error(&SubmitError::NotLeader))?;
    let accepted = match accede_proto::Xid::from_u64(asked.xid) {
        Some(xid) if key.accepts(xid, &asked.proof) => true,
        Some(_) => is_waived(context, convert::xid(asked.xid)?).await?,
        None => false,
    };
    Ok(CheckedProof {
        accepted,
        proof_key: wire_key(context),
    })
}

/// Waits for the begin, which a call can overtake.
async fn is_waived(context: &ServerContext, xid: Xid) -> Checked<bool> {
    let (until, mut pause) = (clock::now() + CALL_WAIT, BEGIN_PAUSE / 8);
    while context.state.read().whereabouts(xid) == Whereabouts::NotBegun && clock::now() < until {
        context.queue.expedite();
        sleep(pause).await;
        pause = CALL_PAUSE.min(pause * 2);
    }
    let look = move |state: &State| state.transaction(xid).map(Transaction::needs_proof);
    let mut needs_proof = look(&context.state.read());
    if needs_proof == Some(true) {
        // The waiver may still be queued.
        let settled = context.read(look).await;
        needs_proof = settled.map_err(|error| refusal::of_submit_error(&error))?;
    }
    Ok(needs_proof == Some(false))
}
