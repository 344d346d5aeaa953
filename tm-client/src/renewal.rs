//! Keeps the worker's lease alive.

use std::{sync::Arc, time::Duration};

use accede_link::session::{Call, Session, SessionError, SessionStatus, TransactionFrames};
use accede_proto::v1::{self, refusal::Code, transaction_event, transaction_request};
use tokio::{
    sync::watch,
    time::{sleep, sleep_until},
};

use crate::{clock, limits, worker::Worker};

/// The timeout of one request to renew the lease. The next attempt sends a new request.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Renews the lease until the session is closed.
///
/// The session's opening response contains a lease, on the first connection and after each
/// reconnect. This task renews it in time. If the coordinator reports that the lease has ended, the
/// task reopens the session, because only the opening frame can request a new lease.
pub(crate) async fn keep_lease(worker: Arc<Worker>, session: Session<TransactionFrames>) {
    let mut status = session.status();
    loop {
        if wait_connected(&mut status).await.is_none() {
            return;
        }
        if let Some((_, _, renew_at)) = worker.lease() {
            tokio::select! {
                () = sleep_until(renew_at) => {}
                () = worker.wants_renewal().notified() => {}
                changed = status.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            }
        }
        renew(&worker, &session).await;
        // Pause even after a success, so that a very short lease does not cause a busy loop.
        sleep(limits::RENEW_PAUSE).await;
    }
}

/// Waits for a connection. Returns `None` if the session is closed.
async fn wait_connected(status: &mut watch::Receiver<SessionStatus>) -> Option<()> {
    let reached = status
        .wait_for(|status| status.is_connected() || matches!(status, SessionStatus::Closed))
        .await;
    reached.ok()?.is_connected().then_some(())
}

async fn renew(worker: &Worker, session: &Session<TransactionFrames>) {
    let Some((number, _, _)) = worker.lease() else {
        session.reopen();
        return;
    };
    let ask = transaction_request::Body::Renew(v1::RenewLease {
        worker: u32::from(number),
    });
    // Read the clock before sending, so that the lease expires here before it does on the
    // coordinator.
    let sent = clock::now();
    match session.call(ask, Call::once(RENEWAL_TIMEOUT)).await {
        Ok(transaction_event::Body::Lease(lease)) => {
            if let Err(problem) = worker.granted(&lease, sent) {
                tracing::error!(
                    problem,
                    "the coordinator renewed the lease with invalid terms"
                );
            }
        }
        Ok(other) => tracing::error!(?other, "the response to the lease renewal is not a lease"),
        Err(SessionError::Refused(refusal)) if refusal.code() == Code::LeaseEnded => {
            worker.lease_over(&refusal);
            session.reopen();
        }
        Err(error) => tracing::warn!(%error, "could not renew the lease, retrying"),
    }
}
