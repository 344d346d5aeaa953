//! Sends the replication core's requests to other members.

use std::future::Future;
use std::io;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt as _};
use openraft::alias::SnapshotOf;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftTypeConfig};

use super::machine::{Content, aside};
use super::types::{LogId, RaftVote, Types};
use crate::cluster::Member;
use crate::cluster::limits::{PIECE_BYTES, REQUESTS_AT_ONCE};
use crate::cluster::peer_connection::PeerConnection;
use crate::cluster::wire::{Answer, Append, Ask, Elect, Request};

/// Creates a [`Link`] to each peer. Holds `None` on a single node, which has no peers.
pub(crate) struct Links(pub(crate) Option<Member>);

pub(crate) struct Link(Option<PeerConnection>);

type Sent<T, R> = Result<T, RPCError<Types<R>>>;

/// Wraps an error as `Unreachable`, after which the core backs off. It would retry other kinds of
/// errors immediately.
fn unreachable<C: RaftTypeConfig>(error: impl Into<io::Error>) -> Unreachable<C> {
    Unreachable::new(&error.into())
}

impl<R: Send + Sync + 'static> RaftNetworkFactory<Types<R>> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Link {
        Link(
            self.0
                .clone()
                .map(|member| PeerConnection::new(member, target, node.addr.clone())),
        )
    }
}

impl Link {
    /// Queues the request immediately, and returns a future for the response.
    fn ask(
        &mut self,
        vote: RaftVote,
        last: Option<LogId>,
        ask: Ask,
    ) -> impl Future<Output = io::Result<Answer>> + use<> {
        let request = Request {
            vote: vote.into(),
            last: last.map(Into::into),
            ask: Some(ask),
        };
        let sent = self.0.as_mut().map(|line| line.ask(request));
        async move { sent.ok_or(io::ErrorKind::NotConnected)?.await }
    }

    fn append<R: Send + Sync + 'static>(
        &mut self,
        rpc: AppendEntriesRequest<Types<R>>,
    ) -> impl Future<Output = Sent<AppendEntriesResponse<Types<R>>, R>> + use<R> {
        let append = Append {
            entries: rpc.entries.into_iter().map(Into::into).collect(),
            decided: rpc.leader_commit.map(Into::into),
        };
        let answer = self.ask(rpc.vote, rpc.prev_log_id, Ask::Append(append));
        async move {
            let answer = answer.await.map_err(unreachable)?;
            Ok(match answer.vote {
                Some(vote) => AppendEntriesResponse::HigherVote(vote.into()),
                None if answer.agrees => AppendEntriesResponse::Success,
                None => AppendEntriesResponse::Conflict,
            })
        }
    }

    async fn elect<R: Send + Sync + 'static>(
        &mut self,
        rpc: VoteRequest<Types<R>>,
        is_trial: bool,
    ) -> Sent<VoteResponse<Types<R>>, R> {
        let elect = Elect {
            is_trial,
            is_handed_over: rpc.leadership_transfer,
        };
        let answer = self.ask(rpc.vote, rpc.last_log_id, Ask::Elect(elect));
        let answer = answer.await.map_err(unreachable)?;
        let vote = vote_of(&answer).map_err(unreachable)?;
        Ok(VoteResponse::new(
            vote,
            answer.last.map(Into::into),
            answer.agrees,
        ))
    }

    async fn send_snapshot(&mut self, vote: RaftVote, content: Content) -> io::Result<RaftVote> {
        // An empty chunk resets the receiver. Sending it first also avoids reading the file for an
        // unreachable member.
        self.ask(vote, None, Ask::Piece(Bytes::new())).await?;
        let Content::OnDisk(file) = content else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let mut rest = Bytes::from(aside(move || file.bytes()).await?);
        while !rest.is_empty() {
            let piece = rest.split_to(PIECE_BYTES.min(rest.len()));
            self.ask(vote, None, Ask::Piece(piece)).await?;
        }
        vote_of(&self.ask(vote, None, Ask::Install(())).await?)
    }
}

fn vote_of(answer: &Answer) -> io::Result<RaftVote> {
    Ok(answer.vote.ok_or(io::ErrorKind::InvalidData)?.into())
}

impl<R: Send + Sync + 'static> RaftNetworkV2<Types<R>> for Link {
    type SnapshotData = Content;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types<R>>,
        _: RPCOption,
    ) -> Sent<AppendEntriesResponse<Types<R>>, R> {
        self.append(rpc).await
    }

    /// Pipelines appends: sends more entries while earlier ones are still in flight.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Sent<BoxStream<'s, Sent<StreamAppendResult<Types<R>>, R>>, R>>
    where
        S: Stream<Item = AppendEntriesRequest<Types<R>>> + OptionalSend + Unpin + 'static,
    {
        let answers = input.map(|rpc| {
            let before = rpc.prev_log_id;
            let last = rpc.entries.last().map(|entry| entry.log_id).or(before);
            let answer = self.append(rpc);
            async move { Ok(answer.await?.into_stream_result(before, last)) }
        });
        Box::pin(std::future::ready(Ok(answers
            .buffered(REQUESTS_AT_ONCE)
            .boxed())))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types<R>>,
        _: RPCOption,
    ) -> Sent<VoteResponse<Types<R>>, R> {
        self.elect(rpc, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types<R>>,
        _: RPCOption,
    ) -> Sent<VoteResponse<Types<R>>, R> {
        self.elect(rpc, true).await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types<R>>,
        _: RPCOption,
    ) -> Sent<TransferLeaderResponse<Types<R>>, R> {
        let transfer = Ask::Transfer(*rpc.to_node_id());
        // If the successor cannot take over, an ordinary election follows.
        self.ask(*rpc.from_leader(), rpc.last_log_id().copied(), transfer)
            .await
            .map_err(unreachable)?;
        Ok(Ok(()))
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<Types<R>, Content>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types<R>>, StreamingError<Types<R>>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot.snapshot) => {
                Ok(SnapshotResponse::new(sent.map_err(unreachable)?))
            }
        }
    }
}
