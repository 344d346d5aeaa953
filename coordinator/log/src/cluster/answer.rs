//! Handles requests from other members.

use std::io;

use futures_util::future::BoxFuture;
use futures_util::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use tokio::task::coop::unconstrained;

use super::cut::ABSTAINS;
use super::limits::{ANSWER, IDLE, MESSAGE_BYTES, REQUESTS_AT_ONCE};
use super::wire::{self, Answer, Ask, Frames, Hello, Request};
use super::{Connection, Member};

impl Member {
    /// Serves one connection until it closes. `is_called` checks whether the peer has authenticated
    /// under a given name.
    pub async fn answer(
        &self,
        connection: Box<dyn Connection>,
        is_called: impl FnOnce(&str) -> bool,
    ) {
        let served = self
            .0
            .stop
            .run_until_cancelled(self.serve(connection, is_called));
        if let Some(Err(error)) = served.await {
            tracing::debug!(%error, "a connection from a member was closed");
        }
    }

    async fn serve(
        &self,
        connection: Box<dyn Connection>,
        is_called: impl FnOnce(&str) -> bool,
    ) -> io::Result<()> {
        let mut frames = wire::frames(connection);
        let first: Request = wire::read(&mut frames, ANSWER).await?;
        let Some(Ask::Hello(caller)) = first.ask.clone() else {
            return Err(io::Error::other("the peer's first message was not a hello"));
        };
        if !is_called(&caller.name) {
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
        self.answer_all(first, frames, admitted).await
    }

    fn answer_all(
        &self,
        first: Request,
        frames: Frames,
        admitted: Result<(), &'static str>,
    ) -> BoxFuture<'_, io::Result<()>> {
        let (answers, requests) = frames.split();
        let further = stream::try_unfold(requests, |mut requests| async move {
            io::Result::Ok(Some((wire::read(&mut requests, IDLE).await?, requests)))
        });
        let mut pieces = Vec::new();
        let handled = stream::iter([Ok(first)])
            .chain(further)
            .map_ok(move |request: Request| {
                let snapshot = admitted.map(|()| collect(&mut pieces, &request));
                // The first poll passes a request to the log. Tokio's cooperative budget could
                // postpone that poll and so reorder the requests.
                unconstrained(async move {
                    let answer = self.handle(request, snapshot).await;
                    Ok(wire::frame(&answer.unwrap_or_else(|why| refusal(&why))))
                })
            });
        Box::pin(handled.try_buffered(REQUESTS_AT_ONCE).forward(answers))
    }

    /// Checks whether the caller may access the log. Any peer may probe this member's identity, but
    /// only members may send other requests.
    fn admits(&self, caller: &Hello) -> Result<(), &'static str> {
        let is_another = |heard: &Hello| heard.name == caller.name && heard.life != caller.life;
        if !caller.is_with(&self.hello()) {
            Err("it belongs to another cluster")
        } else if !self.names().contains(&caller.name) {
            Err("its members setting does not include this member")
        } else if caller.level > self.0.config.level {
            Err("it runs an older version that cannot read this member's data")
        } else if self.heard().iter().any(is_another) {
            Err("it reaches a different process under this member's name")
        } else {
            Ok(())
        }
    }

    /// Handles one request. `admitted` is the reason for refusing the peer, or else the snapshot
    /// that the request installs, which is empty for other requests.
    async fn handle(
        &self,
        mut request: Request,
        admitted: Result<Vec<u8>, &'static str>,
    ) -> io::Result<Answer> {
        if let Some(Ask::Hello(_)) = request.ask {
            return Ok(Answer {
                hello: Some(self.hello()),
                ..Answer::default()
            });
        }
        let snapshot = admitted.map_err(io::Error::other)?;
        if self.abstains_from(&request) {
            return Err(io::Error::other(ABSTAINS));
        }
        if let Some(Ask::Elect(elect)) = &mut request.ask {
            // Otherwise the replication core would wait for the last leader's lease to expire, and
            // that lease is long to allow for slow disks.
            elect.is_handed_over |= self.outlook().is_leaderless;
        }
        let decided = match &request.ask {
            Some(Ask::Piece(_)) => return Ok(Answer::default()),
            Some(Ask::Append(append)) => append.decided,
            _ => None,
        };
        let answer = self.replica()?.answer(request, snapshot).await?;
        if let Some(decided) = decided.filter(|_| answer.agrees) {
            self.0.freshness.lock().leader_has_decided(decided.index);
        }
        Ok(answer)
    }
}

/// Buffers the chunks of a snapshot, and returns the whole snapshot on the request to install it.
fn collect(pieces: &mut Vec<u8>, request: &Request) -> Vec<u8> {
    match &request.ask {
        Some(Ask::Piece(piece)) if piece.is_empty() => pieces.clear(),
        Some(Ask::Piece(piece)) => pieces.extend_from_slice(piece),
        Some(Ask::Install(())) => return std::mem::take(pieces),
        _ => {}
    }
    Vec::new()
}

fn refusal(why: &dyn ToString) -> Answer {
    Answer {
        refusal: Some(why.to_string()),
        ..Answer::default()
    }
}
