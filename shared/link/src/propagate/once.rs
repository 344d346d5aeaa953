//! Asks the coordinator whether a request is the only attempt of its call.

use accede_proto::v1::{CallAttempt, CallPermission, calls_client::CallsClient};
use tokio::{runtime::Handle, time::timeout};

use super::ask::{self, Denial, TIMEOUT};
use crate::session::unary::{self, Connection};

/// Waits for the permission to run the handler.
///
/// # Errors
/// Why it must not run.
pub(super) async fn start(attempt: &CallAttempt) -> Result<(), String> {
    let answer = ask::until_answered(|to| ask_for_call(to, attempt.clone())).await;
    answer.map_err(|denial| match denial {
        Denial::Refused(reason) => reason,
        Denial::Failed(why) | Denial::Unanswered(why) => {
            let target = &attempt.target;
            format!("the coordinator did not say whether {target} has run before: {why}")
        }
    })
}

async fn ask_for_call(to: Connection, attempt: CallAttempt) -> Result<(), Denial> {
    let mut calls = CallsClient::new(to.channel.clone());
    match calls.start(to.request(attempt)).await?.into_inner() {
        CallPermission { granted: true, .. } => Ok(()),
        CallPermission { reason, .. } => Err(Denial::Refused(reason)),
    }
}

/// Lets another attempt run, in the background. If that fails, a retry rolls the transaction back.
pub(super) fn release(attempt: CallAttempt) {
    let release = async move {
        for to in unary::connections().await.unwrap_or_default() {
            let mut calls = CallsClient::new(to.channel.clone());
            let _ = calls.release(to.request(attempt.clone())).await;
        }
    };
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(async { timeout(TIMEOUT, release).await });
    }
}
