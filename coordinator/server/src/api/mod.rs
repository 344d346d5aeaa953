//! The gRPC services. Sessions and unary calls share the validation in [`crate::wire::convert`] and
//! the queue of commands for the log.

pub(crate) mod actions;
mod audits;
pub(crate) mod branches;
mod branches_session;
mod calls;
pub(crate) mod cluster;
mod databases;
mod early_begins;
mod half_messages;
mod held;
pub(crate) mod http;
mod insight;
pub(crate) mod local_worker;
pub(crate) mod locks;
mod messages;
pub(crate) mod names;
pub(crate) mod operator;
mod pools;
pub(crate) mod probes;
mod processes;
mod proofs;
pub(crate) mod registry;
mod resources;
mod scan;
mod search;
mod subscriptions;
pub(crate) mod transactions;
mod transactions_session;
mod turns;
mod undos;
mod writers;

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use accede_proto::v1::Refusal;
use tokio_stream::Stream;
use tonic::{Status, Streaming};

use crate::{
    access::Caller,
    context::ServerContext,
    limits::{OPENING, READ_CHUNK},
    wire::{output::Output, refusal},
};

/// Converts a refusal to the status of a unary call.
#[expect(
    clippy::needless_pass_by_value,
    reason = "passed to `map_err`, which moves the error"
)]
pub(crate) fn refused(refusal: Box<Refusal>) -> Status {
    refusal::status(&refusal)
}

/// Reads an open session until it ends, leadership is lost, or the client's entry in the clients file
/// changes. The client then reconnects, and is redirected or authorized again.
async fn while_valid<E>(
    context: &ServerContext,
    caller: &Caller,
    output: &Output<E>,
    read: impl Future<Output = ()>,
) {
    let why = tokio::select! {
        biased;
        () = context.leadership_ended() => "this coordinator is no longer the leader",
        () = caller.revoked() => "this client's permissions have changed",
        () = read => return,
    };
    output.fail(Status::unavailable(why));
}

/// The result of reading from a session.
enum Incoming<T> {
    /// At least one request.
    Requests(Vec<T>),
    /// The client has closed its stream, or the session has ended.
    End,
}

/// Reads the session's requests that have already arrived, at most `READ_CHUNK` of them.
async fn read_chunk<T, E>(
    context: &ServerContext,
    requests: &mut Streaming<T>,
    output: &Output<E>,
    into: Vec<T>,
) -> Incoming<T> {
    let chunk = Chunk {
        requests,
        taken: into,
    };
    tokio::select! {
        biased;
        () = output.closed().cancelled() => Incoming::End,
        () = context.end_sessions.cancelled() => Incoming::End,
        found = chunk => found,
    }
}

/// Reads a session's first request, its opening frame, with a timeout.
async fn first<T>(context: &ServerContext, requests: &mut Streaming<T>) -> Result<T, Status> {
    let in_time = tokio::time::timeout(OPENING, requests.message());
    let read = tokio::select! {
        () = context.end_sessions.cancelled() => {
            return Err(Status::unavailable("the coordinator is shutting down"));
        }
        read = in_time => read,
    };
    match read {
        Ok(Ok(Some(request))) => Ok(request),
        Ok(Ok(None)) => Err(Status::invalid_argument(
            "the stream ended without an opening frame; send one first",
        )),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no opening frame arrived within {OPENING:?}; send one first"
        ))),
    }
}

/// A future that collects the requests that a session's stream has ready.
struct Chunk<'a, T> {
    requests: &'a mut Streaming<T>,
    taken: Vec<T>,
}

impl<T> Unpin for Chunk<'_, T> {}

impl<T> Future for Chunk<'_, T> {
    type Output = Incoming<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Incoming<T>> {
        let this = &mut *self;
        while this.taken.len() < READ_CHUNK {
            match Pin::new(&mut *this.requests).poll_next(cx) {
                Poll::Ready(Some(Ok(request))) => this.taken.push(request),
                // The stream has ended. If this poll has already read requests, return those first;
                // the next poll sees the end again.
                Poll::Ready(None) if this.taken.is_empty() => return Poll::Ready(Incoming::End),
                Poll::Ready(Some(Err(status))) => {
                    tracing::debug!(%status, "a session stream failed");
                    if this.taken.is_empty() {
                        return Poll::Ready(Incoming::End);
                    }
                    break;
                }
                Poll::Ready(None) => break,
                Poll::Pending if this.taken.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(Incoming::Requests(std::mem::take(&mut this.taken)))
    }
}
