//! Delays the response to a commit or rollback until the transaction's held branches have finished,
//! so that the caller can read what it has committed, and finds no locks left when it retries.

use std::sync::Arc;

use accede_core::{Reply, Xid};
use accede_proto::v1::Outcome;
use tokio::{sync::oneshot, time::timeout};

use crate::{
    context::ServerContext,
    dispatch::sessions::TransactionAsk,
    limits::{HELD_POLL, HELD_WAIT},
    pipeline::reply_to::ReplyTo,
    wire::convert,
};

/// Waits for the held branches of a decided transaction.
pub(super) async fn wait(context: &ServerContext, xid: Xid) {
    let (completions, state) = (&context.held_completions, &context.state);
    let wait = async {
        while let Some(token) = completions.subscribe_if(state, xid, |s| s.awaits_held(xid)) {
            // A leader that steps down executes no more effects, but its state still follows the
            // log.
            let _ = timeout(HELD_POLL, token.cancelled()).await;
        }
    };
    let _ = timeout(HELD_WAIT, context.end_sessions.run_until_cancelled(wait)).await;
}

/// Waits for the held branches of a decided transaction, if it has any, and then updates its
/// outcome.
pub(super) async fn finished(context: &ServerContext, xid: Xid, decided: Outcome) -> Outcome {
    if !context.state.read().has_held(xid) {
        return decided;
    }
    wait(context, xid).await;
    convert::outcome(&context.state.read(), xid).unwrap_or(decided)
}

/// Delays the reply to a session's commit, rollback or saga, if its transaction has held branches.
pub(super) fn delayed(context: &Arc<ServerContext>, xid: Xid, to: ReplyTo) -> ReplyTo {
    let call = match to {
        ReplyTo::Transactions(call) if context.state.read().has_held(xid) => call,
        other => return other,
    };
    let (once, answer) = oneshot::channel();
    let context = Arc::clone(context);
    tokio::spawn(async move {
        // Without an answer, leadership was lost: the session ends, and the client asks again.
        let Ok(answer) = answer.await else { return };
        match (call.ask, &answer) {
            (TransactionAsk::Decide(_, asked), Ok(Reply::Decided(decision, reason))) => {
                let decided = convert::decided(xid, *decision, reason.as_ref());
                let outcome = finished(&context, xid, decided).await;
                call.session.push_decided(call.tag, outcome, asked);
            }
            (_, Ok(Reply::Decided(..) | Reply::SagaDone(_, Some(_)))) => {
                wait(&context, xid).await;
                call.answer(answer);
            }
            _ => call.answer(answer),
        }
    });
    ReplyTo::Once(once)
}
