//! Asks the coordinator whether a request is the only attempt of its call.

use std::time::Duration;

use accede_proto::v1::{CallAttempt, CallPermission, calls_client::CallsClient};
use futures_util::future::select_ok;
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};
use tonic::{Code, Status};

use crate::{
    clock,
    session::unary::{self, Connection},
};

/// How long a request waits for a coordinator, which covers an election.
const PATIENCE: Duration = Duration::from_secs(10);
/// The timeout of one question. The coordinator may wait 2 s for an earlier attempt to end.
const TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);

/// Why a request has no permission.
enum Denial {
    Final(String),
    Unanswered(String),
}

/// Waits for the permission to run the handler.
///
/// # Errors
/// Why it must not run.
pub(super) async fn start(attempt: &CallAttempt) -> Result<(), String> {
    let until = clock::now() + PATIENCE;
    loop {
        let late = |_| Err(Denial::Unanswered("it did not respond".to_owned()));
        match timeout(TIMEOUT, ask_all(attempt))
            .await
            .unwrap_or_else(late)
        {
            Ok(()) => return Ok(()),
            Err(Denial::Final(reason)) => return Err(reason),
            Err(Denial::Unanswered(why)) if clock::now() >= until => {
                return Err(not_asked(attempt, &why));
            }
            Err(Denial::Unanswered(_)) => unary::note_failure(),
        }
        sleep(PAUSE).await;
    }
}

fn not_asked(attempt: &CallAttempt, why: &str) -> String {
    let target = &attempt.target;
    format!("{target} did not run, because it needs the coordinator's permission: {why}")
}

/// Only the cluster that knows the XID can grant the call.
async fn ask_all(attempt: &CallAttempt) -> Result<(), Denial> {
    let connections = unary::connections().await.map_err(Denial::Unanswered)?;
    let questions = connections.iter().map(|to| Box::pin(ask(to, attempt)));
    select_ok(questions).await.map(drop)
}

async fn ask(to: &Connection, attempt: &CallAttempt) -> Result<(), Denial> {
    let mut calls = CallsClient::new(to.channel.clone());
    let answer = calls.start(to.request(attempt.clone())).await;
    let failed = |status: Status| match status.code() {
        Code::Unimplemented | Code::PermissionDenied | Code::InvalidArgument => {
            Denial::Final(not_asked(attempt, status.message()))
        }
        _ => Denial::Unanswered(status.message().to_owned()),
    };
    match answer.map_err(failed)?.into_inner() {
        CallPermission { granted: true, .. } => Ok(()),
        CallPermission { reason, .. } => Err(Denial::Final(reason)),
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
