//! State shared by a session's callers, writer and reader: the write queue and the table of
//! requests in flight.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use accede_proto::v1::{Refusal, refusal::Code};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::{Frames, Role, SessionError, SessionLimits, SessionStatus, limits};

/// How many leftover entries of abandoned calls the send queue may hold before it is cleaned up.
const STALE_ENTRIES: usize = 1024;

pub(super) type Waiter<F> = oneshot::Sender<Result<<F as Frames>::Answer, SessionError>>;

pub(super) struct Shared<F: Frames> {
    pub(super) limits: SessionLimits,
    pub(super) calls: Arc<Semaphore>,
    pub(super) deliveries: Arc<Semaphore>,
    pub(super) plain_permits: Arc<Semaphore>,
    pub(super) status: watch::Sender<SessionStatus>,
    /// Stops the session's task immediately.
    pub(super) cancel: CancellationToken,
    /// Counts how often the session's owner has asked to reopen the stream.
    pub(super) reopen: watch::Sender<u64>,
    /// Notified when a closing session has no queued frames and no requests in flight.
    pub(super) drained: Notify,
    state: Mutex<State<F>>,
}

struct State<F: Frames> {
    last_tag: u64,
    live: Option<Live>,
    closing: bool,
    /// Whether the writer must end the outbound stream as soon as nothing is queued.
    finishing: bool,
    queue: VecDeque<Queued<F>>,
    /// Number of frames in `queue` that need no response.
    plain: usize,
    open: HashMap<u64, Open<F>>,
}

/// The current connection, once its opening response has arrived.
#[derive(Clone)]
struct Live {
    generation: u64,
    writable: Arc<Notify>,
}

enum Queued<F: Frames> {
    /// A frame that needs no response.
    Plain {
        body: F::Ask,
        /// Whether the frame counts against the limit on queued frames. Frames that the session's
        /// owner resends after a reconnect do not.
        holds_permit: bool,
    },
    /// A request that awaits a response, identified by its tag. Its body is in `State::open`.
    Open(u64),
}

struct Open<F: Frames> {
    body: F::Ask,
    kind: Kind<F>,
    /// Whether the request's tag is in the queue.
    queued: bool,
    /// How many times the request may have reached a leader.
    written: u32,
    /// The coordinator reported that it did not execute the most recent attempt.
    not_executed: bool,
}

enum Kind<F: Frames> {
    Call {
        waiter: Waiter<F>,
        /// Whether the call may be resent after a connection failure.
        idempotent: bool,
    },
    Delivery {
        _slot: OwnedSemaphorePermit,
    },
}

/// What the reader does after it has handled a response.
pub(super) enum Next {
    Continue,
    /// This coordinator is not the leader or is shutting down.
    TryAnotherMember(Refusal),
}

/// The result of the writer's attempt to take frames from the queue.
pub(super) enum Taken<F: Frames> {
    Frames(Vec<F::Request>),
    Nothing,
    /// The writer must exit, because its connection has ended or the session has finished.
    Gone,
}

impl<F: Frames> Shared<F> {
    pub(super) fn new(limits: SessionLimits, status: watch::Sender<SessionStatus>) -> Self {
        Self {
            limits,
            calls: Arc::new(Semaphore::new(limits.open_calls)),
            deliveries: Arc::new(Semaphore::new(limits.open_deliveries)),
            plain_permits: Arc::new(Semaphore::new(limits.queued_frames)),
            status,
            cancel: CancellationToken::new(),
            reopen: watch::Sender::new(0),
            drained: Notify::new(),
            state: Mutex::new(State {
                last_tag: 0,
                live: None,
                closing: false,
                finishing: false,
                queue: VecDeque::new(),
                plain: 0,
                open: HashMap::new(),
            }),
        }
    }

    pub(super) fn next_tag(&self) -> u64 {
        self.state.lock().next_tag()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.state.lock().closing
    }

    /// Queues a call and returns its tag.
    pub(super) fn add_call(
        &self,
        body: F::Ask,
        idempotent: bool,
        waiter: Waiter<F>,
    ) -> Result<u64, SessionError> {
        self.add(body, Kind::Call { waiter, idempotent }, false)
    }

    /// Queues a frame that is resent until it is acknowledged. This also works while the session is
    /// closing, so that outstanding reports are still sent.
    pub(super) fn add_delivery(
        &self,
        body: F::Ask,
        slot: OwnedSemaphorePermit,
    ) -> Result<(), SessionError> {
        self.add(body, Kind::Delivery { _slot: slot }, true)
            .map(drop)
    }

    fn add(&self, body: F::Ask, kind: Kind<F>, also_closing: bool) -> Result<u64, SessionError> {
        let mut state = self.state.lock();
        if self.cancel.is_cancelled() || (state.closing && !also_closing) {
            return Err(SessionError::Closed);
        }
        let tag = state.next_tag();
        let open = Open {
            body,
            kind,
            queued: true,
            written: 0,
            not_executed: false,
        };
        state.open.insert(tag, open);
        state.push(Queued::Open(tag));
        Ok(tag)
    }

    /// Queues a frame that needs no response. The caller has already reserved room in the queue.
    pub(super) fn add_plain(&self, body: F::Ask) -> Result<(), SessionError> {
        let mut state = self.state.lock();
        if self.cancel.is_cancelled() {
            return Err(SessionError::Closed);
        }
        state.plain += 1;
        state.push(Queued::Plain {
            body,
            holds_permit: true,
        });
        Ok(())
    }

    /// Abandons a call. Returns whether it may have reached the coordinator.
    pub(super) fn abandon(&self, tag: u64) -> bool {
        let mut state = self.state.lock();
        let written = state.open.remove(&tag).is_some_and(|open| open.written > 0);
        self.notify_if_drained(&state);
        written
    }

    pub(super) fn discard_plain(&self) {
        let mut state = self.state.lock();
        let mut freed = 0;
        state.queue.retain(|queued| match queued {
            Queued::Open(_) => true,
            Queued::Plain { holds_permit, .. } => {
                freed += usize::from(*holds_permit);
                false
            }
        });
        state.plain = 0;
        self.plain_permits.add_permits(freed);
    }

    /// Starts writing after the opening response. The frames in `first` are sent first, then the
    /// unanswered requests of earlier connections in their original order, then the frames queued
    /// in the meantime.
    pub(super) fn go_live(&self, generation: u64, writable: &Arc<Notify>, first: Vec<F::Ask>) {
        let mut state = self.state.lock();
        let State {
            queue, open, plain, ..
        } = &mut *state;
        let mut again: Vec<u64> = Vec::new();
        for (tag, open) in open.iter_mut().filter(|(_, open)| !open.queued) {
            open.queued = true;
            again.push(*tag);
        }
        again.sort_unstable();
        for tag in again.into_iter().rev() {
            queue.push_front(Queued::Open(tag));
        }
        // Resent frames do not count against the queue's limit, because the session's owner bounds
        // their number.
        *plain += first.len();
        for body in first.into_iter().rev() {
            queue.push_front(Queued::Plain {
                body,
                holds_permit: false,
            });
        }
        state.live = Some(Live {
            generation,
            writable: Arc::clone(writable),
        });
        drop(state);
        writable.notify_one();
    }

    /// Takes the writer's next batch of frames from the queue.
    pub(super) fn take(&self, generation: u64) -> Taken<F> {
        let mut state = self.state.lock();
        if state.live.as_ref().map(|live| live.generation) != Some(generation) {
            return Taken::Gone;
        }
        let mut frames = Vec::with_capacity(state.queue.len().min(limits::WRITE_CHUNK));
        let (mut plain, mut freed) = (0, 0);
        while frames.len() < limits::WRITE_CHUNK {
            let Some(queued) = state.queue.pop_front() else {
                break;
            };
            match queued {
                Queued::Plain { body, holds_permit } => {
                    plain += 1;
                    freed += usize::from(holds_permit);
                    frames.push(F::request(0, body));
                }
                Queued::Open(tag) => {
                    // The tag is missing if the caller abandoned the call before it was written.
                    if let Some(open) = state.open.get_mut(&tag) {
                        open.queued = false;
                        open.written += 1;
                        open.not_executed = false;
                        frames.push(F::request(tag, open.body.clone()));
                    }
                }
            }
        }
        state.plain -= plain;
        self.plain_permits.add_permits(freed);
        if !frames.is_empty() {
            return Taken::Frames(frames);
        }
        self.notify_if_drained(&state);
        if state.finishing {
            Taken::Gone
        } else {
            Taken::Nothing
        }
    }

    /// Handles the response to the request with this tag.
    pub(super) fn answer(
        self: &Arc<Self>,
        role: &dyn Role<F>,
        tag: u64,
        answer: F::Answer,
    ) -> Next {
        let result = F::refusal(answer);
        if let Ok(refusal) = &result {
            let keeps = match refusal.code() {
                // The request was not executed, so it can be resent to another member even if it is
                // not idempotent.
                Code::NotLeader | Code::ShuttingDown => {
                    self.keep_for_later(tag);
                    return Next::TryAnotherMember(refusal.clone());
                }
                Code::Overloaded | Code::UnknownOutcome => self.retry_delivery(tag, refusal),
                _ => false,
            };
            if keeps {
                return Next::Continue;
            }
        }
        let Some(open) = self.remove(tag) else {
            // The caller has abandoned the call.
            return Next::Continue;
        };
        match open.kind {
            Kind::Call { waiter, .. } => {
                let result = match result {
                    Err(answer) => Ok(answer),
                    Ok(refusal) if refusal.code() == Code::UnknownOutcome => {
                        Err(SessionError::Unknown {
                            reason: refusal.message,
                        })
                    }
                    Ok(refusal) => Err(SessionError::Refused(refusal)),
                };
                // Sending fails if the caller's future was dropped just now, which is harmless.
                drop(waiter.send(result));
            }
            Kind::Delivery { .. } => {
                if let Ok(refusal) = result {
                    role.delivery_refused(&open.body, &refusal);
                }
            }
        }
        Next::Continue
    }

    fn remove(&self, tag: u64) -> Option<Open<F>> {
        let mut state = self.state.lock();
        let open = state.open.remove(&tag);
        self.notify_if_drained(&state);
        open
    }

    fn keep_for_later(&self, tag: u64) {
        if let Some(open) = self.state.lock().open.get_mut(&tag) {
            // Subtract only this attempt from the count of sends, because an earlier leader may
            // have executed the request.
            open.written = open.written.saturating_sub(1);
            open.not_executed = true;
        }
    }

    /// Resends a refused frame after a delay, if it is a frame that is kept until acknowledged.
    /// Returns false for any other tag.
    fn retry_delivery(self: &Arc<Self>, tag: u64, refusal: &Refusal) -> bool {
        let state = self.state.lock();
        let is_delivery = state
            .open
            .get(&tag)
            .is_some_and(|open| matches!(open.kind, Kind::Delivery { .. }));
        let Some(live) = state.live.clone().filter(|_| is_delivery) else {
            return is_delivery;
        };
        drop(state);
        let pause = limits::delivery_pause(refusal.retry_after_ms);
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            tokio::select! {
                () = tokio::time::sleep(pause) => shared.queue_again(tag, live.generation),
                () = shared.cancel.cancelled() => {}
            }
        });
        true
    }

    /// Queues an unacknowledged frame again, unless the connection has changed. A new connection
    /// resends the frame anyway.
    fn queue_again(&self, tag: u64, generation: u64) {
        let mut state = self.state.lock();
        if state.live.as_ref().map(|live| live.generation) != Some(generation) {
            return;
        }
        let Some(open) = state.open.get_mut(&tag).filter(|open| !open.queued) else {
            return;
        };
        open.queued = true;
        state.push(Queued::Open(tag));
    }

    /// Handles a lost connection. Calls that were written and cannot be resent end with an unknown
    /// outcome.
    pub(super) fn connection_lost(&self, reason: &str) {
        let mut state = self.state.lock();
        let Some(live) = state.live.take() else {
            return;
        };
        let unknown: Vec<u64> = state
            .open
            .iter()
            .filter(|(_, open)| open.must_not_repeat())
            .map(|(tag, _)| *tag)
            .collect();
        for tag in unknown {
            if let Some(Open {
                kind: Kind::Call { waiter, .. },
                ..
            }) = state.open.remove(&tag)
            {
                drop(waiter.send(Err(SessionError::Unknown {
                    reason: format!("the connection was lost ({reason})"),
                })));
            }
        }
        drop(state);
        // Wake the writer, so that it sees that its connection has ended.
        live.writable.notify_one();
    }

    /// Stops accepting new calls.
    pub(super) fn start_closing(&self) {
        let mut state = self.state.lock();
        state.closing = true;
        self.notify_if_drained(&state);
    }

    /// Makes the writer end its stream, which tells the coordinator that no more requests follow.
    /// Returns whether there is a writer.
    pub(super) fn finish(&self) -> bool {
        let mut state = self.state.lock();
        state.finishing = true;
        if let Some(live) = &state.live {
            live.writable.notify_one();
        }
        state.live.is_some()
    }

    pub(super) fn is_drained(&self) -> bool {
        let state = self.state.lock();
        state.open.is_empty() && state.queue.is_empty()
    }

    /// Fails all pending calls after the session's task has ended.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.closing = true;
        if let Some(live) = state.live.take() {
            live.writable.notify_one();
        }
        state.queue.clear();
        let open = std::mem::take(&mut state.open);
        drop(state);
        self.calls.close();
        self.deliveries.close();
        self.plain_permits.close();
        for open in open.into_values() {
            if let Kind::Call { waiter, .. } = open.kind {
                let error = if open.written > 0 {
                    SessionError::Unknown {
                        reason: "the session was closed before the response arrived".into(),
                    }
                } else {
                    SessionError::Closed
                };
                drop(waiter.send(Err(error)));
            }
        }
        self.drained.notify_waiters();
    }

    fn notify_if_drained(&self, state: &State<F>) {
        if state.closing && state.open.is_empty() && state.queue.is_empty() {
            self.drained.notify_waiters();
        }
    }
}

impl<F: Frames> Open<F> {
    /// Whether this is a non-idempotent call that may have been executed.
    fn must_not_repeat(&self) -> bool {
        let once = matches!(self.kind, Kind::Call { idempotent, .. } if !idempotent);
        once && !self.queued && !self.not_executed
    }
}

impl<F: Frames> State<F> {
    fn next_tag(&mut self) -> u64 {
        self.last_tag += 1;
        self.last_tag
    }

    fn push(&mut self, queued: Queued<F>) {
        // Abandoned calls leave their tags in the queue while nothing is being written.
        if self.queue.len() > 2 * (self.open.len() + self.plain) + STALE_ENTRIES {
            let open = &self.open;
            self.queue.retain(|queued| match queued {
                Queued::Plain { .. } => true,
                Queued::Open(tag) => open.contains_key(tag),
            });
        }
        let was_empty = self.queue.is_empty();
        self.queue.push_back(queued);
        // If the queue was not empty, the writer checks it again without being woken.
        if was_empty && let Some(live) = &self.live {
            live.writable.notify_one();
        }
    }
}
