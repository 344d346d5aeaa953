//! Delays the response to a commit or rollback until the transaction's held branches have finished,
//! so that the caller can read what it has committed, and finds no locks left when it retries.

use std::sync::Arc;

use accede_core::{Reply, Xid};
use accede_proto::v1::Outcome;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use crate::{
    context::ServerContext,
    dispatch::sessions::{TransactionAsk, TransactionCall, TransactionSession},
    limits::{HELD_POLL, HELD_WAIT},
    pipeline::reply_to::ReplyTo,
    wire::convert,
};

/// Waits for the held branches of a decided transaction, if it has any, and then updates its
/// outcome.
pub(super) async fn finished(context: &ServerContext, xid: Xid, decided: Outcome) -> Outcome {
    if !context.state.read().has_held(xid) {
        return decided;
    }
    let (completions, state) = (&context.held_completions, &context.state);
    let wait = async {
        while let Some(token) = completions.subscribe_if(state, xid, |s| s.awaits_held(xid)) {
            // A leader that steps down executes no more effects, but its state still follows the
            // log.
            let _ = timeout(HELD_POLL, token.cancelled()).await;
        }
    };
    let _ = timeout(HELD_WAIT, context.end_sessions.run_until_cancelled(wait)).await;
    convert::outcome(&state.read(), xid).unwrap_or(decided)
}

/// The destination of the reply to a session's rollback, or to its commit that arrived at the time
/// `asked`.
pub(super) fn reply_to(
    context: &Arc<ServerContext>,
    session: &Arc<TransactionSession>,
    tag: u64,
    xid: Xid,
    asked: Option<Instant>,
) -> ReplyTo {
    let call = TransactionCall {
        session: Arc::clone(session),
        tag,
        ask: TransactionAsk::Decide(xid, asked),
    };
    if !context.state.read().has_held(xid) {
        return ReplyTo::Transactions(call);
    }
    let (once, answer) = oneshot::channel();
    let context = Arc::clone(context);
    tokio::spawn(async move {
        match answer.await {
            Ok(Ok(Reply::Decided(decision, reason))) => {
                let decided = convert::decided(xid, decision, reason.as_ref());
                let outcome = finished(&context, xid, decided).await;
                call.session.push_decided(tag, outcome, asked);
            }
            Ok(other) => call.answer(other),
            // Leadership was lost, so the session ends and the client asks the next leader.
            Err(_) => {}
        }
    });
    ReplyTo::Once(once)
}
