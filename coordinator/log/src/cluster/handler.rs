//! Handles requests from other members.

use std::io;

use futures_util::future::BoxFuture;
use futures_util::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use tokio::task::coop::unconstrained;

use super::limits::{ANSWER, IDLE, MESSAGE_BYTES, REQUESTS_AT_ONCE};
use super::truncation::VOTING_RESTRICTED;
use super::wire::{self, Frames, Hello, Request, RequestBody, Response};
use super::{Connection, Member};

impl Member {
    /// Serves one connection until it closes. `is_authenticated_as` checks whether the peer has
    /// authenticated under a given name.
    pub async fn answer(
        &self,
        connection: Box<dyn Connection>,
        is_authenticated_as: impl FnOnce(&str) -> bool,
    ) {
        let served = self
            .0
            .stop
            .run_until_cancelled(self.serve(connection, is_authenticated_as));
        if let Some(Err(error)) = served.await {
            tracing::debug!(%error, "a connection from a member was closed");
        }
    }

    async fn serve(
        &self,
        connection: Box<dyn Connection>,
        is_authenticated_as: impl FnOnce(&str) -> bool,
    ) -> io::Result<()> {
        let mut frames = wire::frames(connection);
        let first: Request = wire::read(&mut frames, ANSWER).await?;
        let Some(RequestBody::Hello(caller)) = first.body.clone() else {
            return Err(io::Error::other("the peer's first message was not a hello"));
        };
        if !is_authenticated_as(&caller.name) {
            let why = format!(
                "it requires this member to present a certificate for {}",
                caller.name
            );
            return frames.send(wire::frame(&refusal(&why))).await;
        }
        let admitted = self.admits(&caller);
        if admitted.is_ok() {
            frames.codec_mut().set_max_frame_length(MESSAGE_BYTES);
        }
        self.serve_requests(first, frames, admitted).await
    }

    fn serve_requests(
        &self,
        first: Request,
        frames: Frames,
        admitted: Result<(), &'static str>,
    ) -> BoxFuture<'_, io::Result<()>> {
        let (responses, requests) = frames.split();
        let further = stream::try_unfold(requests, |mut requests| async move {
            io::Result::Ok(Some((wire::read(&mut requests, IDLE).await?, requests)))
        });
        let mut chunks = Vec::new();
        let handled = stream::iter([Ok(first)])
            .chain(further)
            .map_ok(move |request: Request| {
                let snapshot = admitted.map(|()| collect_chunks(&mut chunks, &request));
                // Requests must reach the log in order, and each does so when its future is first
                // polled. `unconstrained` keeps Tokio's cooperative scheduling from postponing that
                // poll.
                unconstrained(async move {
                    let answer = self.handle(request, snapshot).await;
                    Ok(wire::frame(&answer.unwrap_or_else(|why| refusal(&why))))
                })
            });
        Box::pin(handled.try_buffered(REQUESTS_AT_ONCE).forward(responses))
    }

    /// Checks whether the caller may access the log. Any peer may probe this member's identity, but
    /// only members may send other requests.
    fn admits(&self, caller: &Hello) -> Result<(), &'static str> {
        let is_other_process =
            |probed: &Hello| probed.name == caller.name && probed.incarnation != caller.incarnation;
        if !caller.has_same_lineage(&self.hello()) {
            Err("it belongs to another cluster")
        } else if !self.names().contains(&caller.name) {
            Err("its members setting does not include this member")
        } else if caller.level > self.0.config.level {
            Err("it runs an older version that cannot read this member's data")
        } else if self.reachable_peers().iter().any(is_other_process) {
            Err("it reaches a different process under this member's name")
        } else {
            Ok(())
        }
    }

    /// Handles one request from a peer. `admitted` is an error if the peer may not access the log.
    /// Otherwise it holds the snapshot's bytes for an install request, and is empty for other
    /// requests.
    async fn handle(
        &self,
        mut request: Request,
        admitted: Result<Vec<u8>, &'static str>,
    ) -> io::Result<Response> {
        if let Some(RequestBody::Hello(_)) = request.body {
            return Ok(Response {
                hello: Some(self.hello()),
                ..Response::default()
            });
        }
        let snapshot = admitted.map_err(io::Error::other)?;
        if self.abstains_from(&request) {
            return Err(io::Error::other(VOTING_RESTRICTED));
        }
        if let Some(RequestBody::Elect(elect)) = &mut request.body {
            // If the quorum has no leader, treat the vote request as a leadership transfer.
            // Otherwise openraft would refuse to vote until the last leader's lease expires, and
            // that lease is long to allow for slow disks.
            elect.is_leadership_transfer |= self.quorum_state().is_leaderless;
        }
        let committed = match &request.body {
            Some(RequestBody::Chunk(_)) => return Ok(Response::default()),
            Some(RequestBody::Append(append)) => append.committed,
            _ => None,
        };
        let answer = self.replica()?.handle_request(request, snapshot).await?;
        if let Some(committed) = committed.filter(|_| answer.success) {
            self.0
                .freshness
                .lock()
                .record_leader_commit(committed.index);
        }
        Ok(answer)
    }
}

/// Buffers the chunks of a snapshot, and returns the whole snapshot on the request to install it.
fn collect_chunks(chunks: &mut Vec<u8>, request: &Request) -> Vec<u8> {
    match &request.body {
        Some(RequestBody::Chunk(chunk)) if chunk.is_empty() => chunks.clear(),
        Some(RequestBody::Chunk(chunk)) => chunks.extend_from_slice(chunk),
        Some(RequestBody::Install(())) => return std::mem::take(chunks),
        _ => {}
    }
    Vec::new()
}

fn refusal(why: &dyn ToString) -> Response {
    Response {
        refusal: Some(why.to_string()),
        ..Response::default()
    }
}
