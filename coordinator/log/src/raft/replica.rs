//! The interface through which a cluster member uses the replication core.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::alias::SnapshotOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::BasicNode;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use openraft::{ChangeMembers, Instant as _, ServerState};

use super::core::Core;
use super::machine::{SnapshotContent, meta, run_blocking};
use super::types::{self, Entry, LogId, RaftVote, Types};
use crate::StateMachine;
use crate::cluster::view::{Change, Node, Replica, View};
use crate::cluster::wire::{self, Request, RequestBody, Response};
use crate::config::ClusterId;
use crate::snapshot::{self, Unusable};
use crate::wal::format::Kind;
use crate::wal::queue::Wal;
use crate::wal::{LogEntry, Mark, Vote};

pub(crate) struct Running<S: StateMachine> {
    pub(crate) raft: Core<S>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) cluster: ClusterId,
}

pub(crate) fn view<S: StateMachine>(raft: &Core<S>) -> View {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.membership();
    let last_ack = |id| *metrics.heartbeat.as_ref()?.get(id)?;
    let nodes = members.nodes().map(|(id, node)| {
        let since_last_ack = last_ack(id).map(|at| at.elapsed());
        (
            *id,
            Node {
                name: node.addr.clone(),
                since_last_ack,
            },
        )
    });
    let mut view = View {
        node: metrics.id,
        term: metrics.current_term,
        leader: metrics.current_leader.filter(|id| *id != metrics.id),
        nodes: nodes.collect(),
        voters: members.get_joint_config().clone(),
        committed_nodes: metrics
            .committed_membership_config
            .nodes()
            .map(|(id, _)| *id)
            .collect(),
        committed_voters: (metrics.committed_membership_config.membership())
            .get_joint_config()
            .clone(),
        is_elected: metrics.state == ServerState::Leader,
        since_quorum_ack: metrics.last_quorum_acked.map(|at| at.elapsed()),
        has_log: metrics.last_log_index.is_some(),
        applied: metrics.last_applied.map_or(0, |id| id.index),
    };
    if view.is_elected && view.is_alone() {
        view.leader = Some(view.node);
    }
    view
}

impl<S: StateMachine> Replica for Running<S> {
    fn view(&self) -> View {
        view(&self.raft)
    }

    fn last(&self) -> Option<wire::Mark> {
        let last = self.wal.shared.memory.lock().last();
        last.map(|Mark { term, index }| wire::Mark { term, index })
    }

    fn is_truncated(&self) -> bool {
        self.wal.shared.is_truncated.load(Relaxed)
    }

    fn flush_time_pending(&self) -> Duration {
        self.wal.shared.counters.read().flush_time_pending
    }

    fn send_heartbeat(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            self.raft
                .trigger()
                .heartbeat()
                .await
                .map_err(io::Error::other)
        })
    }

    fn start_election(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            self.raft
                .trigger()
                .elect(false)
                .await
                .map_err(io::Error::other)
        })
    }

    fn caught_up(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.wal.caught_up())
    }

    fn handle_request(
        &self,
        request: Request,
        snapshot: Vec<u8>,
    ) -> BoxFuture<'_, io::Result<Response>> {
        Box::pin(async move {
            let (vote, last) = (request.vote.into(), request.last.map(LogId::from));
            match request.body {
                Some(RequestBody::Append(append)) => self.append(vote, last, append).await,
                Some(RequestBody::Elect(elect)) => self.elect(vote, last, elect).await,
                Some(RequestBody::Install(())) => self.install(vote, snapshot).await,
                Some(RequestBody::Transfer(to)) => {
                    let taken = self
                        .raft
                        .handle_transfer_leader(TransferLeaderRequest::new(vote, to, last));
                    Ok(Response::with_success(
                        taken.await.map_err(io::Error::other)?.is_ok(),
                    ))
                }
                _ => Err(io::Error::other(
                    "this member does not recognize the request",
                )),
            }
        })
    }

    fn change(&self, change: Change) -> BoxFuture<'_, io::Result<()>> {
        let named = |node, name| BTreeMap::from([(node, BasicNode::new(name))]);
        let change = match change {
            Change::Name(node, name) => ChangeMembers::SetNodes(named(node, name)),
            Change::AddLearner(node, name) => ChangeMembers::AddNodes(named(node, name)),
            Change::RemoveLearner(node) => ChangeMembers::RemoveNodes(BTreeSet::from([node])),
            Change::Voters(voters) => ChangeMembers::ReplaceAllVoters(voters),
        };
        Box::pin(async move {
            let changed = self.raft.change_membership(change, false).await;
            changed
                .map(drop)
                .map_err(|e| io::Error::other(e.to_string()))
        })
    }

    fn transfer(&self, to: u64) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.raft
                .trigger()
                .transfer_leader(to)
                .await
                .map_err(io::Error::other)
        })
    }
}

impl<S: StateMachine> Running<S> {
    async fn append(
        &self,
        vote: RaftVote,
        prev_log_id: Option<LogId>,
        append: wire::Append,
    ) -> io::Result<Response> {
        let request = AppendEntriesRequest {
            vote,
            prev_log_id,
            entries: append
                .entries
                .into_iter()
                .map(entry)
                .collect::<io::Result<_>>()?,
            leader_commit: append.committed.map(LogId::from),
        };
        let response = self.raft.append_entries(request).await;
        Ok(match response.map_err(io::Error::other)? {
            Err(AppendError::HigherVote(vote)) => Response {
                vote: Some(vote.into()),
                ..Response::default()
            },
            other => Response::with_success(other.is_ok()),
        })
    }

    async fn elect(
        &self,
        vote: RaftVote,
        last_log_id: Option<LogId>,
        elect: wire::Elect,
    ) -> io::Result<Response> {
        // openraft grants a vote during the leader's lease only for a leadership transfer from the
        // leader that it follows. Reads here do not rely on leases, so present every transfer as
        // coming from that leader.
        let leadership_transfer_from = if elect.is_leadership_transfer {
            let own_vote = self.raft.with_raft_state(|state| *state.vote_ref());
            Some(own_vote.await.map_err(io::Error::other)?)
        } else {
            None
        };
        let request = VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from,
        };
        let response = if elect.is_pre_vote {
            self.raft.pre_vote(request).await
        } else {
            self.raft.vote(request).await
        };
        let response = response.map_err(io::Error::other)?;
        Ok(Response {
            vote: Some(response.vote.into()),
            last: response.last_log_id.map(Into::into),
            ..Response::with_success(response.vote_granted)
        })
    }

    async fn install(&self, vote: RaftVote, file: Vec<u8>) -> io::Result<Response> {
        let cluster = self.cluster;
        let checked = run_blocking(move || snapshot::decode(cluster, file)).await;
        let (coverage, content) = checked.map_err(Unusable::into_io)?;
        let snapshot = SnapshotOf::<Types<S::Response>, _> {
            meta: meta(&coverage)?,
            snapshot: SnapshotContent::Received(content),
        };
        let response = self.raft.install_full_snapshot(vote, snapshot).await;
        let vote = Some(response.map_err(io::Error::other)?.vote.into());
        Ok(Response {
            vote,
            ..Response::default()
        })
    }
}

fn entry(entry: wire::Entry) -> io::Result<Entry> {
    let kind = u8::try_from(entry.kind).ok().and_then(Kind::from_byte);
    let kind = kind
        .filter(|kind| kind.is_entry())
        .ok_or(io::ErrorKind::InvalidData)?;
    types::from_log(LogEntry {
        term: entry.at.term,
        index: entry.at.index,
        kind,
        payload: entry.payload.into(),
    })
}

impl From<Entry> for wire::Entry {
    fn from(entry: Entry) -> Self {
        let at = entry.log_id.into();
        let entry = types::to_log(entry);
        Self {
            at,
            kind: entry.kind as u32,
            payload: entry.payload.into(),
        }
    }
}

impl From<LogId> for wire::Mark {
    fn from(id: LogId) -> Self {
        let Mark { term, index } = types::mark(&id);
        Self { term, index }
    }
}

impl From<wire::Mark> for LogId {
    fn from(wire::Mark { term, index }: wire::Mark) -> Self {
        types::log_id(Mark { term, index })
    }
}

impl From<RaftVote> for wire::Vote {
    fn from(vote: RaftVote) -> Self {
        let vote = types::vote(&vote);
        Self {
            term: vote.term,
            node: vote.node,
            won: vote.committed,
        }
    }
}

impl From<wire::Vote> for RaftVote {
    fn from(vote: wire::Vote) -> Self {
        types::raft_vote(Vote {
            term: vote.term,
            node: vote.node,
            committed: vote.won,
        })
    }
}
