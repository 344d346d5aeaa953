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
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftTypeConfig};

use super::machine::{SnapshotContent, run_blocking};
use super::types::{LogId, RaftVote, Types};
use crate::cluster::Member;
use crate::cluster::limits::{PIECE_BYTES, REQUESTS_AT_ONCE};
use crate::cluster::peer_connection::PeerConnection;
use crate::cluster::wire::{Append, Elect, Request, RequestBody, Response};

/// Creates a [`Link`] to each peer. Holds `None` on a single node, which has no peers.
pub(crate) struct Links(pub(crate) Option<Member>);

pub(crate) struct Link(Option<PeerConnection>);

type RpcResult<T, R> = Result<T, RPCError<Types<R>>>;

/// Wraps an error as `Unreachable`, after which openraft backs off. It would retry other kinds of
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
    fn send(
        &mut self,
        vote: RaftVote,
        last: Option<LogId>,
        body: RequestBody,
    ) -> impl Future<Output = io::Result<Response>> + use<> {
        let request = Request {
            vote: vote.into(),
            last: last.map(Into::into),
            body: Some(body),
        };
        let sent = self.0.as_mut().map(|connection| connection.send(request));
        async move { sent.ok_or(io::ErrorKind::NotConnected)?.await }
    }

    fn append<R: Send + Sync + 'static>(
        &mut self,
        rpc: AppendEntriesRequest<Types<R>>,
    ) -> impl Future<Output = RpcResult<AppendResult<Types<R>>, R>> + use<R> {
        let last = rpc.entries.last().map(|entry| entry.log_id);
        let append = Append {
            entries: rpc.entries.into_iter().map(Into::into).collect(),
            committed: rpc.leader_commit.map(Into::into),
        };
        let previous = rpc.prev_log_id;
        let response = self.send(rpc.vote, previous, RequestBody::Append(append));
        async move {
            let response = response.await.map_err(unreachable)?;
            Ok(match response.vote {
                Some(vote) => Err(AppendError::HigherVote(vote.into())),
                None if response.success => Ok(last.or(previous)),
                None => {
                    // The follower reported a log conflict. That is invalid if the request had no
                    // previous entry to conflict with.
                    let log_id = previous.ok_or_else(|| unreachable(io::ErrorKind::InvalidData))?;
                    Err(AppendError::Conflict { log_id, hint: None })
                }
            })
        }
    }

    async fn elect<R: Send + Sync + 'static>(
        &mut self,
        rpc: VoteRequest<Types<R>>,
        is_pre_vote: bool,
    ) -> RpcResult<VoteResponse<Types<R>>, R> {
        let elect = Elect {
            is_pre_vote,
            is_leadership_transfer: rpc.leadership_transfer_from.is_some(),
        };
        let response = self.send(rpc.vote, rpc.last_log_id, RequestBody::Elect(elect));
        let response = response.await.map_err(unreachable)?;
        let vote = vote_of(&response).map_err(unreachable)?;
        Ok(VoteResponse::new(
            vote,
            response.last.map(Into::into),
            response.success,
        ))
    }

    async fn send_snapshot(
        &mut self,
        vote: RaftVote,
        content: SnapshotContent,
    ) -> io::Result<RaftVote> {
        // An empty chunk makes the receiver discard any partial snapshot. Sending it first also
        // avoids reading the snapshot file for an unreachable member.
        self.send(vote, None, RequestBody::Chunk(Bytes::new()))
            .await?;
        let SnapshotContent::OnDisk(file) = content else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let mut rest = Bytes::from(run_blocking(move || file.bytes()).await?);
        while !rest.is_empty() {
            let chunk = rest.split_to(PIECE_BYTES.min(rest.len()));
            self.send(vote, None, RequestBody::Chunk(chunk)).await?;
        }
        vote_of(&self.send(vote, None, RequestBody::Install(())).await?)
    }
}

fn vote_of(response: &Response) -> io::Result<RaftVote> {
    Ok(response.vote.ok_or(io::ErrorKind::InvalidData)?.into())
}

impl<R: Send + Sync + 'static> RaftNetworkV2<Types<R>> for Link {
    type SnapshotData = SnapshotContent;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types<R>>,
        _: RPCOption,
    ) -> RpcResult<AppendResult<Types<R>>, R> {
        self.append(rpc).await
    }

    /// Pipelines appends: sends more entries while earlier ones are still in flight.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<Types<R>>, R>>, R>>
    where
        S: Stream<Item = AppendEntriesRequest<Types<R>>> + OptionalSend + Unpin + 'static,
    {
        let responses = input.map(|rpc| self.append(rpc));
        Box::pin(std::future::ready(Ok(responses
            .buffered(REQUESTS_AT_ONCE)
            .boxed())))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types<R>>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<Types<R>>, R> {
        self.elect(rpc, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types<R>>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<Types<R>>, R> {
        self.elect(rpc, true).await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types<R>>,
        _: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types<R>>, R> {
        let transfer = RequestBody::Transfer(*rpc.to_node_id());
        // If the successor cannot take over, an ordinary election follows.
        self.send(*rpc.from_leader(), rpc.last_log_id().copied(), transfer)
            .await
            .map_err(unreachable)?;
        Ok(Ok(()))
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<Types<R>, SnapshotContent>,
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
