//! The gRPC service for cluster membership and backups.

use std::sync::Arc;

use accede_explain::instances::STORE_HEADER;
use accede_log::cluster::{Member, MemberStatus, Role, limits::PIECE_BYTES};
use accede_proto::v1::{
    self, BackupPiece, ClusterMember, ClusterMembers, Empty, ReplaceMemberRequest, cluster_member,
    cluster_server::Cluster,
};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use tonic::{Request, Response, Status};

use crate::{
    MemberName,
    clock::millis,
    cluster::Peers,
    context::ServerContext,
    wire::{refusal, submit_error::SubmitError},
};

/// The `Cluster` service.
pub(crate) struct ClusterService(pub(crate) Arc<ServerContext>);

impl ClusterService {
    fn peers(&self) -> Result<&Peers, Status> {
        let alone = || {
            Status::failed_precondition(
                "this coordinator is a single node: the members setting is empty",
            )
        };
        self.0.peers.as_ref().ok_or_else(alone)
    }

    /// Returns this daemon's cluster handle, for a membership change that removes the member
    /// `name`. A leader that would remove itself transfers leadership instead, because its process
    /// would exit before the operator got the response.
    async fn leader_without(&self, name: &str) -> Result<&Member, Status> {
        let member = self.peers()?.member().ok_or_else(|| {
            Status::failed_precondition(
                "this coordinator keeps its log in a database, so it has no members to remove or \
                 replace: start and stop instances as needed. One that has stopped leaves the \
                 status within a minute",
            )
        })?;
        if member.name() != name {
            return Ok(member);
        }
        let _suspended = self.0.unlogged_begins.suspend().await;
        member
            .hand_over(None)
            .await
            .map_err(Status::failed_precondition)?;
        Err(refusal::status(&refusal::of_submit_error(
            &SubmitError::NotLeader,
        )))
    }
}

fn name(given: &str) -> Result<String, Status> {
    let name: MemberName = given.parse().map_err(Status::invalid_argument)?;
    Ok(name.to_string())
}

fn on_wire(member: MemberStatus) -> ClusterMember {
    let role = match member.role {
        Role::Leader => cluster_member::Role::Leader,
        Role::Follower => cluster_member::Role::Follower,
        Role::Learner => cluster_member::Role::Learner,
        Role::Outside => cluster_member::Role::Outside,
    };
    ClusterMember {
        name: member.name,
        role: role.into(),
        present: member.is_present,
        address: member.address,
        version: member.version,
        applied_index: member.applied,
        behind_ms: member.behind.map(millis),
        problem: if member.is_needed {
            Some(accede_explain::members::needed(member.problem.as_deref()))
        } else {
            member.problem
        },
    }
}

/// The members as this daemon sees them.
pub(super) fn members(context: &ServerContext) -> ClusterMembers {
    let peers = context.peers.as_ref();
    let member = peers.and_then(Peers::member);
    let status = peers.map(Peers::cluster_status).unwrap_or_default();
    ClusterMembers {
        requests_sent: member.map_or(0, Member::requests_sent),
        needs_recovery: status.needs_recovery,
        seen_by: peers.map_or(&*context.config.name, Peers::name).to_owned(),
        members: status.members.into_iter().map(on_wire).collect(),
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    type BackupStream = BoxStream<'static, Result<BackupPiece, Status>>;

    async fn list_members(&self, _: Request<Empty>) -> Result<Response<ClusterMembers>, Status> {
        let mut response = Response::new(members(&self.0));
        if let Some(store) = &self.0.config.store {
            let store = store.to_string().escape_default().to_string();
            let store = store.parse().expect("escaping leaves only printable ASCII");
            response.metadata_mut().insert(STORE_HEADER, store);
        }
        Ok(response)
    }

    async fn transfer(
        &self,
        request: Request<v1::MemberName>,
    ) -> Result<Response<v1::MemberName>, Status> {
        let to = Some(request.get_ref().name.as_str()).filter(|to| !to.is_empty());
        let to = to.map(name).transpose()?;
        tracing::info!(to, "an operator requested a leadership transfer");
        let _suspended = self.0.unlogged_begins.suspend().await;
        let leader = self.peers()?.hand_over(to.as_deref()).await;
        Ok(Response::new(v1::MemberName {
            name: leader.map_err(Status::failed_precondition)?,
        }))
    }

    async fn remove_member(
        &self,
        request: Request<v1::MemberName>,
    ) -> Result<Response<Empty>, Status> {
        let member = name(&request.get_ref().name)?;
        tracing::info!(member, "an operator requested the removal of a member");
        let removed = self.leader_without(&member).await?.remove(&member).await;
        removed.map_err(Status::failed_precondition)?;
        Ok(Response::new(Empty {}))
    }

    async fn replace_member(
        &self,
        request: Request<ReplaceMemberRequest>,
    ) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        let (member, successor) = (name(&request.name)?, name(&request.successor)?);
        tracing::info!(
            member,
            successor,
            "an operator requested the replacement of a member"
        );
        let leader = self.leader_without(&member).await?;
        leader
            .replace(&member, &successor)
            .await
            .map_err(Status::failed_precondition)?;
        Ok(Response::new(Empty {}))
    }

    async fn backup(&self, _: Request<Empty>) -> Result<Response<Self::BackupStream>, Status> {
        if self.0.log.stats().applied_index == 0 {
            return Err(Status::failed_precondition(
                "this member has no data yet; use another member",
            ));
        }
        let failed = |error| Status::internal(format!("cannot take a snapshot: {error}"));
        let mut rest = Bytes::from(self.0.log.backup().await.map_err(failed)?);
        let pieces = std::iter::from_fn(move || {
            let content = rest.split_to(PIECE_BYTES.min(rest.len()));
            (!content.is_empty()).then_some(Ok(BackupPiece { content }))
        });
        Ok(Response::new(Box::pin(stream::iter(pieces))))
    }
}
