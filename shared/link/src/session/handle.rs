//! The handle through which a client or an agent uses its session with the coordinator.

use std::{fmt, sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, SemaphorePermit, oneshot, watch},
    time::timeout,
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    ClusterId, ConnectProblem, Credentials, Frames, Role, SessionError, SessionLimits,
    SessionStatus, address::Members, connect::Runner, shared::Shared,
};
use crate::clock;

/// How long a closing session waits for the coordinator to close its side of the stream.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The addresses and limits of a session.
#[derive(Clone, Default)]
pub struct SessionOptions {
    /// Addresses of coordinators, like `http://127.0.0.1:7700`; at least one.
    pub addresses: Vec<String>,
    /// The cluster to which this process belongs, if that is known already.
    pub cluster: Option<ClusterId>,
    /// Limits and timeouts.
    pub limits: SessionLimits,
}

impl std::fmt::Debug for SessionOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let addresses = accede_proto::secret::redact(&self.addresses.join(","));
        f.debug_struct("SessionOptions")
            .field("addresses", &addresses)
            .field("cluster", &self.cluster)
            .field("limits", &self.limits)
            .finish()
    }
}

/// Options for one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The timeout for the response, including any time spent disconnected.
    pub patience: Duration,
    /// The coordinator deduplicates this request, so it can be resent after a connection failure.
    pub idempotent: bool,
}

impl Call {
    /// Returns the options for a call that can be resent after a connection failure.
    #[must_use]
    pub fn idempotent(patience: Duration) -> Self {
        Self {
            patience,
            idempotent: true,
        }
    }

    /// Returns the options for a call that is sent at most once.
    #[must_use]
    pub fn once(patience: Duration) -> Self {
        Self {
            patience,
            idempotent: false,
        }
    }
}

/// A connection to the coordinator that reconnects automatically. Clones share it. Dropping the
/// last clone ends it without a graceful close.
pub struct Session<F: Frames> {
    inner: Arc<Inner<F>>,
}

struct Inner<F: Frames> {
    shared: Arc<Shared<F>>,
    status: watch::Receiver<SessionStatus>,
    ended: CancellationToken,
    _cancel: DropGuard,
}

impl<F: Frames> Clone for Session<F> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<F: Frames> fmt::Debug for Session<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("service", &F::SERVICE)
            .field("status", &*self.inner.status.borrow())
            .finish()
    }
}

impl<F: Frames> Session<F> {
    /// Starts connecting in the background and returns immediately. Must be called inside a Tokio
    /// runtime.
    ///
    /// # Errors
    /// [`SessionError::NoAddress`] and [`SessionError::InvalidAddress`].
    pub fn start(options: &SessionOptions, role: Arc<dyn Role<F>>) -> Result<Self, SessionError> {
        Self::start_with(options, Credentials::from_env(), role)
    }

    /// Like [`Session::start`], but with explicit credentials instead of those in the environment.
    ///
    /// # Errors
    /// See [`Session::start`].
    pub fn start_with(
        options: &SessionOptions,
        credentials: Credentials,
        role: Arc<dyn Role<F>>,
    ) -> Result<Self, SessionError> {
        let members = Members::new(&options.addresses)?;
        let (sender, status) = watch::channel(SessionStatus::Connecting {
            problem: None,
            since: clock::now(),
        });
        let shared = Arc::new(Shared::new(options.limits, sender));
        let runner = Runner::new(
            Arc::clone(&shared),
            role,
            members,
            credentials,
            options.cluster,
        );
        let ended = CancellationToken::new();
        let ended_guard = ended.clone().drop_guard();
        tokio::spawn(async move {
            let _ended_guard = ended_guard;
            runner.run().await;
        });
        let guard = shared.cancel.clone().drop_guard();
        Ok(Self {
            inner: Arc::new(Inner {
                shared,
                status,
                ended,
                _cancel: guard,
            }),
        })
    }

    /// Returns a receiver that tracks the connection status.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<SessionStatus> {
        self.inner.status.clone()
    }

    /// Sends a request and waits for the response. Dropping the future abandons the call, but the
    /// request may still take effect.
    ///
    /// # Errors
    /// - [`SessionError::Refused`]: the coordinator refused the request.
    /// - [`SessionError::Unknown`]: the request may or may not have taken effect.
    /// - [`SessionError::NotSent`], [`SessionError::Busy`], [`SessionError::TooLarge`],
    ///   [`SessionError::Closed`]: the request did not take effect.
    pub async fn call(&self, body: F::Ask, how: Call) -> Result<F::Answer, SessionError> {
        let shared = &self.inner.shared;
        self.check_length(&body)?;
        let mut open = OpenCall {
            shared: Arc::clone(shared),
            tag: None,
        };
        match timeout(how.patience, open.ask(body, how.idempotent)).await {
            Ok(result) => result,
            Err(_) => Err(open.timed_out(how.patience, self.problem())),
        }
    }

    /// Waits for room in the send queue and sends a frame that needs no response. The frame is not
    /// kept after it is written.
    ///
    /// # Errors
    /// [`SessionError::TooLarge`], [`SessionError::Closed`].
    pub async fn send(&self, body: F::Ask) -> Result<(), SessionError> {
        self.check_length(&body)?;
        self.send_slot().await?.send(body)
    }

    /// Reserves room in the send queue for a frame that needs no response, so that it can be sent
    /// later without waiting, for example while holding a lock.
    ///
    /// # Errors
    /// [`SessionError::Closed`].
    pub async fn send_slot(&self) -> Result<SendSlot<'_, F>, SessionError> {
        let permit = self.inner.shared.plain_permits.acquire().await;
        Ok(SendSlot {
            permit: permit.map_err(|_| SessionError::Closed)?,
            session: self,
        })
    }

    /// Reserves room in the send queue for a frame that needs no response, without waiting.
    ///
    /// # Errors
    /// [`SessionError::Busy`] if no slot is free, and [`SessionError::Closed`].
    pub fn try_send_slot(&self) -> Result<SendSlot<'_, F>, SessionError> {
        let shared = &self.inner.shared;
        match shared.plain_permits.try_acquire() {
            Ok(permit) => Ok(SendSlot {
                permit,
                session: self,
            }),
            Err(_) if shared.plain_permits.is_closed() => Err(SessionError::Closed),
            Err(_) => Err(SessionError::Busy {
                open: shared.limits.queued_frames,
            }),
        }
    }

    /// Reserves a slot for a delivery: a frame that is kept and resent until the coordinator
    /// acknowledges it.
    ///
    /// # Errors
    /// [`SessionError::Closed`].
    pub async fn delivery_slot(&self) -> Result<DeliverySlot<F>, SessionError> {
        let shared = &self.inner.shared;
        let permit = Arc::clone(&shared.deliveries).acquire_owned().await;
        Ok(DeliverySlot {
            permit: permit.map_err(|_| SessionError::Closed)?,
            shared: Arc::clone(shared),
        })
    }

    /// Reopens the stream because the result of [`Role::opening`] has changed. Only the responses
    /// to calls that cannot be resent are lost. Does nothing while disconnected, because the next
    /// connection sends the new opening frame anyway.
    pub fn reopen(&self) {
        self.inner.shared.reopen.send_modify(|count| *count += 1);
    }

    /// Stops accepting requests, waits up to `limit` for pending ones to be written and answered,
    /// and closes the stream. Requests that are still pending end with an unknown outcome.
    pub async fn close(&self, limit: Duration) {
        let shared = &self.inner.shared;
        shared.start_closing();
        let drained = async {
            loop {
                let notified = shared.drained.notified();
                if shared.is_drained() {
                    return;
                }
                notified.await;
            }
        };
        let drained = timeout(limit, drained).await.is_ok();
        if drained && shared.finish() {
            let closed = timeout(CLOSE_TIMEOUT.min(limit), self.inner.ended.cancelled()).await;
            if closed.is_err() {
                tracing::debug!(
                    service = F::SERVICE,
                    "the coordinator did not end the stream in time"
                );
            }
        }
        shared.cancel.cancel();
        self.inner.ended.cancelled().await;
    }

    /// Ends the session immediately for all its handles, without a graceful close.
    pub fn abort(&self) {
        self.inner.shared.cancel.cancel();
    }

    fn check_length(&self, body: &F::Ask) -> Result<(), SessionError> {
        check_length(&self.inner.shared, body)
    }

    fn problem(&self) -> Option<ConnectProblem> {
        match &*self.inner.status.borrow() {
            SessionStatus::Connecting { problem, .. } => problem.clone(),
            SessionStatus::Connected { .. } | SessionStatus::Closed => None,
        }
    }
}

fn check_length<F: Frames>(shared: &Shared<F>, body: &F::Ask) -> Result<(), SessionError> {
    let bytes = F::length(body);
    let limit = shared.limits.frame_bytes;
    if bytes > limit {
        return Err(SessionError::TooLarge { bytes, limit });
    }
    Ok(())
}

/// A guard that removes a call from the table of requests in flight, even if the call's future is
/// dropped.
struct OpenCall<F: Frames> {
    shared: Arc<Shared<F>>,
    tag: Option<u64>,
}

impl<F: Frames> OpenCall<F> {
    async fn ask(&mut self, body: F::Ask, idempotent: bool) -> Result<F::Answer, SessionError> {
        let shared = Arc::clone(&self.shared);
        let _permit = shared
            .calls
            .acquire()
            .await
            .map_err(|_| SessionError::Closed)?;
        let (waiter, answer) = oneshot::channel();
        self.tag = Some(shared.add_call(body, idempotent, waiter)?);
        let result = answer.await;
        self.tag = None;
        result.unwrap_or(Err(SessionError::Unknown {
            reason: "the session ended".into(),
        }))
    }

    fn timed_out(&mut self, patience: Duration, problem: Option<ConnectProblem>) -> SessionError {
        let Some(tag) = self.tag.take() else {
            return SessionError::Busy {
                open: self.shared.limits.open_calls,
            };
        };
        if self.shared.abandon(tag) {
            SessionError::Unknown {
                reason: format!("no response within {patience:?}"),
            }
        } else {
            SessionError::NotSent {
                waited: patience,
                problem,
            }
        }
    }
}

impl<F: Frames> Drop for OpenCall<F> {
    fn drop(&mut self) {
        if let Some(tag) = self.tag {
            self.shared.abandon(tag);
        }
    }
}

/// Reserved room in the send queue for one frame that needs no response.
pub struct SendSlot<'a, F: Frames> {
    permit: SemaphorePermit<'a>,
    session: &'a Session<F>,
}

impl<F: Frames> SendSlot<'_, F> {
    /// Queues the frame without waiting.
    ///
    /// # Errors
    /// [`SessionError::TooLarge`], [`SessionError::Closed`].
    pub fn send(self, body: F::Ask) -> Result<(), SessionError> {
        self.session.check_length(&body)?;
        self.session.inner.shared.add_plain(body)?;
        // The writer returns the permit when it takes the frame from the queue.
        self.permit.forget();
        Ok(())
    }
}

impl<F: Frames> fmt::Debug for SendSlot<'_, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SendSlot")
    }
}

/// A reserved slot for one delivery: a frame that is resent until the coordinator acknowledges it.
/// Reserve the slot before the event that you must report, so that the report never waits and is
/// never lost.
pub struct DeliverySlot<F: Frames> {
    permit: OwnedSemaphorePermit,
    shared: Arc<Shared<F>>,
}

impl<F: Frames> DeliverySlot<F> {
    /// Queues the frame without waiting. The session keeps it until the coordinator acknowledges or
    /// refuses it.
    ///
    /// # Errors
    /// [`SessionError::TooLarge`], [`SessionError::Closed`].
    pub fn deliver(self, body: F::Ask) -> Result<(), SessionError> {
        check_length(&self.shared, &body)?;
        self.shared.add_delivery(body, self.permit)
    }
}

impl<F: Frames> fmt::Debug for DeliverySlot<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DeliverySlot")
    }
}
