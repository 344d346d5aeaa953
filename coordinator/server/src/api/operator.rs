//! The gRPC service for operators, which the command line calls.

use std::{
    collections::{BTreeSet, HashMap},
    ops::ControlFlow,
    sync::Arc,
};

use accede_core::{self as core, BranchId, Reply, State, Timestamp, Transaction, Walk, Xid};
use accede_proto::callback::shown;
use accede_proto::v1::{
    self, AttachedAgent, BranchDetail, CoordinatorStatus, ForgetResourceRequest,
    ForgetResourceResponse, GetStatusRequest, GetTransactionRequest, ListResourcesRequest,
    ListResourcesResponse, ListRowLocksRequest, ListRowLocksResponse, ListSubscriptionsRequest,
    ListSubscriptionsResponse, ListTransactionsRequest, ListTransactionsResponse, PhaseTwoProblem,
    RemoveSubscriptionRequest, RemoveSubscriptionResponse, RepairRequest, RepairResponse,
    ResourceStatus, TransactionDetail, TransactionSummary, operator_server::Operator,
};
use bytes::Bytes;
use tonic::{Request, Response, Status};

use super::{
    refused,
    scan::{OPEN, scan, statuses},
};
use crate::{
    clock::{self, Moment, millis},
    cluster::route,
    context::ServerContext,
    dispatch::orders::{AgentStatus, BranchOrder, OrderLocation, ResourceOrders},
    limits::{LIST_DEFAULT, LIST_MOST},
    telemetry::metrics::{STATUSES, by_status},
    wire::{convert, refusal, row_locks},
};

/// The `Operator` service.
pub(crate) struct OperatorService {
    pub(super) context: Arc<ServerContext>,
}

impl OperatorService {
    pub(crate) fn new(context: Arc<ServerContext>) -> Self {
        Self { context }
    }

    fn status(&self) -> CoordinatorStatus {
        let context = &self.context;
        // Read this first, or a new leader could report the state from before its epoch.
        let leader = context.leader_epoch().is_some();
        let log = context.log.stats();
        let (counts, resources, epoch, mut orders) = {
            let state = context.state.read();
            let databases = state
                .resources()
                .map(|(name, database)| (name.clone(), Some(*database)));
            let actions = state.actions().map(|action| (action.clone(), None));
            let resources: Vec<_> = databases.chain(actions).collect();
            // While the state is locked, no agent can attach with a resource that is not listed.
            let orders = context.orders.snapshot();
            (state.counts(), resources, state.epoch(), orders)
        };
        let transactions: HashMap<String, u64> = STATUSES
            .iter()
            .zip(by_status(&counts))
            .map(|(status, count)| ((*status).to_owned(), count))
            .collect();
        CoordinatorStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: context.cluster.clone(),
            data_dir: context.config.log_location(),
            leader,
            epoch: epoch.0,
            uptime_ms: millis(clock::now() - context.started),
            log_index: log.durable_index,
            applied_index: log.applied_index,
            snapshot_index: log.snapshot_index,
            forced_writes: log.forced_writes,
            transactions,
            row_locks: counts.row_locks,
            waiting_requests: context.waiting().requests,
            workers: counts.workers,
            agents: Self::agents(orders.agents),
            resources: resources
                .into_iter()
                .map(|(name, database)| {
                    let served = orders.resources.remove(&name).unwrap_or_default();
                    Self::resource(&name, database, &served)
                })
                .collect(),
            log_bytes: log.segments * context.config.segment_bytes + log.snapshot_bytes,
            payload_bytes: counts.payload_bytes,
            address: context.config.listen.to_string(),
            warnings: [
                crate::cluster::warnings(context),
                crate::databases::warnings(context),
            ]
            .concat(),
        }
    }

    fn agents(agents: Vec<AgentStatus>) -> Vec<AttachedAgent> {
        agents
            .into_iter()
            .map(|agent| AttachedAgent {
                name: agent.name,
                agent: agent.agent.0,
                resources: agent
                    .resources
                    .iter()
                    .map(|name| (**name).to_owned())
                    .collect(),
                attached_for_ms: millis(agent.attached_for),
                open_orders: agent.open_orders,
            })
            .collect()
    }

    fn resource(
        name: &str,
        database: Option<core::DatabaseId>,
        served: &ResourceOrders,
    ) -> ResourceStatus {
        ResourceStatus {
            name: name.to_owned(),
            database_id: database.map_or_else(Bytes::new, |id| Bytes::copy_from_slice(&id)),
            attached_agents: u32::try_from(served.agents.len()).unwrap_or(u32::MAX),
            waiting_orders: u32::try_from(served.waiting).unwrap_or(u32::MAX),
        }
    }

    async fn list(&self, wanted: &ListTransactionsRequest) -> ListTransactionsResponse {
        let limit = limit(wanted.limit);
        let now = self.context.clock.moment();
        let mut found = ListTransactionsResponse::default();
        scan(
            &self.context,
            &statuses(&wanted.statuses),
            Walk::Up(Xid::new(wanted.after)),
            |_, transaction| {
                if now.age(transaction) < wanted.older_than_ms {
                    return ControlFlow::Continue(());
                }
                if found.transactions.len() >= limit {
                    found.more = true;
                    return ControlFlow::Break(());
                }
                found.transactions.push(summary(transaction, now));
                ControlFlow::Continue(())
            },
        )
        .await;
        found
    }

    async fn row_locks(
        &self,
        wanted: &ListRowLocksRequest,
        only: Option<Xid>,
    ) -> ListRowLocksResponse {
        let limit = limit(wanted.limit);
        let now = self.context.clock.at();
        let mut found = ListRowLocksResponse::default();
        scan(&self.context, OPEN, Walk::Up(None), |state, transaction| {
            for row in state.row_locks_of(transaction.xid()) {
                if !wants_row(wanted, only, &row) {
                    continue;
                }
                if found.row_locks.len() >= limit {
                    found.more = true;
                    return ControlFlow::Break(());
                }
                found.row_locks.push(row_locks::status(&row, now));
            }
            ControlFlow::Continue(())
        })
        .await;
        found
    }

    pub(super) fn detail(&self, state: &State, transaction: &Transaction) -> TransactionDetail {
        let xid = transaction.xid();
        let moment = self.context.clock.moment();
        let now = moment.at;
        let waiting = state.waiting(xid).into_iter();
        TransactionDetail {
            summary: Some(summary(transaction, moment)),
            branches: transaction
                .branches()
                .iter()
                .map(|branch| BranchDetail {
                    held_back_by: state.held_back_by(transaction, branch).map_or(0, Xid::get),
                    ..self.branch(transaction, branch, now)
                })
                .collect(),
            waiting: waiting
                .map(|request| v1::WaitingRequest {
                    resource: (*request.resource).to_owned(),
                    row_locks: u32::try_from(request.row_locks).unwrap_or(u32::MAX),
                    blocked_by: request
                        .blocked_by
                        .iter()
                        .copied()
                        .map(convert::on_wire)
                        .collect(),
                    waiting_for_ms: now.since(request.since),
                    gives_up_in_ms: request.until.since(now),
                })
                .collect(),
            repairs: transaction
                .repairs()
                .iter()
                .map(|repair| v1::RepairRecord {
                    branch: repair.branch.0,
                    verb: convert::repair_verb(repair.verb).into(),
                    by: repair.by.clone(),
                    reason: repair.reason.clone(),
                    wall_ms: repair.wall.0,
                })
                .collect(),
            parent: transaction.parent().map_or(0, Xid::get),
            commit_waiting: transaction.commit_asked() && transaction.decision().is_none(),
            worker: u32::from(xid.worker().0),
            database_waits: Some(self.context.lock_waits.list(Some(xid), now)),
        }
    }

    /// Returns the agent or URL that has a branch's order, and whether the order is waiting because
    /// no agent is connected.
    pub(super) fn agent_of(
        &self,
        xid: Xid,
        branch: &core::Branch,
        order: &BranchOrder,
    ) -> (String, bool) {
        match &order.location {
            OrderLocation::Sent(agent) => (agent.clone(), false),
            OrderLocation::Waits => {
                // A message's order can also wait because all agents of its subscription are at
                // their limit of messages in flight.
                let has_agent = branch.mode() == core::Mode::Message && order.is_served;
                (String::new(), !has_agent)
            }
            OrderLocation::None => {
                let called = self.context.callbacks.location(xid, branch.id());
                (called.unwrap_or_default(), false)
            }
        }
    }

    fn branch(&self, of: &Transaction, branch: &core::Branch, now: Timestamp) -> BranchDetail {
        let xid = of.xid();
        let step = of.saga().and_then(|saga| saga.step_of(branch.id()));
        let action = of.callback_action(branch.id());
        let input = action.as_ref().map(|action| &*action.definition.input);
        let direction = match action.as_ref().map(|action| &action.end) {
            Some(None) => "running",
            Some(Some(core::ActionEnd::Failed)) => "failed",
            _ => step.map_or("", |_| convert::saga::direction(branch)),
        };
        let order = self.context.orders.of_branch(xid, branch);
        let mut problem = branch.problem().map(|problem| PhaseTwoProblem {
            kind: branch.status().as_str().to_owned(),
            reason: problem.reason.clone(),
            difference: problem.difference.clone(),
            repair_statement: problem.repair_statement.clone(),
        });
        if let Some(reason) = self.context.orders.undo_wait((xid, branch.id())) {
            let problem = problem.get_or_insert_default();
            (problem.kind, problem.reason) = (accede_proto::waits::UNDO_WAITS.to_owned(), reason);
        }
        let (mut agent, waits) = self.agent_of(xid, branch, &order);
        let held = of.held().iter().find(|held| held.branch() == branch.id());
        let holder = held.map(|_| order.own_agent);
        // A kept-open branch needs its agent even before it has an order. Only the leader knows
        // which agents are attached.
        let is_abandoned = branch.status() == core::BranchStatus::KeptOpen
            && self.context.leader_epoch().is_some()
            && (holder == Some(None) || !order.is_served);
        if agent.is_empty() && branch.status() == core::BranchStatus::KeptOpen {
            agent = holder.flatten().unwrap_or_default();
        }
        BranchDetail {
            branch: branch.id().0,
            resource: shown(branch.resource()).to_owned(),
            mode: convert::mode(branch.mode()).into(),
            status: branch.status().as_str().to_owned(),
            row_locks: u32::try_from(branch.row_locks()).unwrap_or(u32::MAX),
            attempt: branch.attempt().0,
            failures: branch.failures(),
            next_attempt_in_ms: branch.next_attempt_at().map_or(0, |at| at.since(now)),
            problem,
            waiting_for_agent: waits || is_abandoned,
            agent,
            payload_bytes: u32::try_from(input.unwrap_or(branch.payload()).len())
                .unwrap_or(u32::MAX),
            step: step.map_or_else(String::new, |step| step.name().to_owned()),
            direction: direction.to_owned(),
            held_back_by: 0,
            held: held.is_some(),
            commits_last: held.is_some_and(core::Held::commits_last),
            only_read: branch.only_read(),
            application: crate::dispatch::route::bound_application(branch)
                .map(ToString::to_string)
                .unwrap_or_default(),
        }
    }
}

pub(super) fn limit(asked: u32) -> usize {
    match asked {
        0 => LIST_DEFAULT,
        limit => (limit as usize).min(LIST_MOST),
    }
}

fn wants_row(wanted: &ListRowLocksRequest, only: Option<Xid>, row: &core::RowLockStatus) -> bool {
    let concerns = |xid| {
        let held = row.holders.iter().any(|holder| holder.xid == xid);
        held || row.waiting.iter().any(|waiter| waiter.xid == xid)
    };
    (wanted.resource.is_empty() || *wanted.resource == *row.resource)
        && (!wanted.waited_for || !row.waiting.is_empty())
        && only.is_none_or(concerns)
}

/// Looks up a transaction, or returns an error that says why it is unknown.
pub(super) fn known(state: &State, xid: Xid) -> Result<&Transaction, Status> {
    state
        .transaction(xid)
        .ok_or_else(|| match convert::outcome(state, xid) {
            Err(mut refusal) => {
                // The usual advice is for the application that has begun the transaction.
                if refusal.code() == v1::refusal::Code::NotBegun {
                    refusal.message = format!(
                        "transaction {xid} was never begun here; check the XID, and that this is \
                         the right coordinator"
                    );
                }
                refusal::status(&refusal)
            }
            Ok(_) => {
                Status::internal("the transaction both exists and does not exist; this is a bug")
            }
        })
}

pub(super) fn summary(transaction: &Transaction, now: Moment) -> TransactionSummary {
    let unfinished = transaction
        .branches()
        .iter()
        .filter(|branch| !branch.status().is_over())
        .count();
    let decision = transaction.decision();
    let xa_branches = (transaction.branches().iter()).filter(|it| it.mode() == core::Mode::Xa);
    let modes: BTreeSet<core::Mode> = transaction
        .branches()
        .iter()
        .map(core::Branch::mode)
        .collect();
    TransactionSummary {
        xid: transaction.xid().get(),
        name: transaction.name().to_owned(),
        status: convert::status(transaction.status()).into(),
        decision: decision
            .map_or(v1::Decision::Unspecified, convert::decision)
            .into(),
        reason: transaction.reason().map(convert::reason),
        age_ms: now.age(transaction),
        branches: u32::try_from(transaction.branches().len()).unwrap_or(u32::MAX),
        unfinished_branches: u32::try_from(unfinished).unwrap_or(u32::MAX),
        began_wall_ms: transaction.began_wall().0,
        remaining_ms: if decision.is_some() {
            0
        } else {
            transaction.deadline().since(now.at)
        },
        modes: modes
            .into_iter()
            .map(|mode| convert::mode(mode).into())
            .collect(),
        message: convert::messages::summary(transaction),
        held: xa_branches.count() == transaction.held().len() && !transaction.held().is_empty(),
    }
}

#[tonic::async_trait]
impl Operator for OperatorService {
    async fn get_status(
        &self,
        _: Request<GetStatusRequest>,
    ) -> Result<Response<CoordinatorStatus>, Status> {
        Ok(Response::new(self.status()))
    }

    async fn list_transactions(
        &self,
        request: Request<ListTransactionsRequest>,
    ) -> Result<Response<ListTransactionsResponse>, Status> {
        Ok(Response::new(self.list(request.get_ref()).await))
    }

    async fn get_transaction(
        &self,
        request: Request<GetTransactionRequest>,
    ) -> Result<Response<TransactionDetail>, Status> {
        let is_local = route::is_local(&request);
        let xid = convert::xid(request.into_inner().xid).map_err(refused)?;
        // Pass a read barrier first, so that the response reflects all earlier requests.
        self.context
            .read_as_asked(is_local, |_| ())
            .await
            .map_err(|error| refusal::status(&refusal::of_submit_error(&error)))?;
        let state = self.context.state.read();
        Ok(Response::new(self.detail(&state, known(&state, xid)?)))
    }

    async fn list_row_locks(
        &self,
        request: Request<ListRowLocksRequest>,
    ) -> Result<Response<ListRowLocksResponse>, Status> {
        let wanted = request.get_ref();
        let only = match wanted.xid {
            0 => None,
            xid => Some(convert::xid(xid).map_err(refused)?),
        };
        Ok(Response::new(self.row_locks(wanted, only).await))
    }

    async fn list_resources(
        &self,
        _: Request<ListResourcesRequest>,
    ) -> Result<Response<ListResourcesResponse>, Status> {
        Ok(Response::new(self.resources().await))
    }

    async fn forget_resource(
        &self,
        request: Request<ForgetResourceRequest>,
    ) -> Result<Response<ForgetResourceResponse>, Status> {
        let forgotten = self.forget(request.into_inner()).await;
        forgotten.map(Response::new).map_err(refused)
    }

    async fn list_subscriptions(
        &self,
        _: Request<ListSubscriptionsRequest>,
    ) -> Result<Response<ListSubscriptionsResponse>, Status> {
        Ok(Response::new(self.subscriptions().await))
    }

    async fn remove_subscription(
        &self,
        request: Request<RemoveSubscriptionRequest>,
    ) -> Result<Response<RemoveSubscriptionResponse>, Status> {
        let removed = self.remove(request.into_inner()).await;
        removed.map(Response::new).map_err(refused)
    }

    async fn add_subscription(
        &self,
        request: Request<v1::AddSubscriptionRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        self.add(request.into_inner()).await.map_err(refused)?;
        Ok(Response::new(v1::Empty {}))
    }

    async fn configure_subscription(
        &self,
        request: Request<v1::ConfigureSubscriptionRequest>,
    ) -> Result<Response<v1::DeliverySettings>, Status> {
        let settings = self.configure(request.into_inner()).await;
        settings.map(Response::new).map_err(refused)
    }

    async fn list_messages(
        &self,
        request: Request<v1::ListMessagesRequest>,
    ) -> Result<Response<v1::ListMessagesResponse>, Status> {
        Ok(Response::new(self.messages(request.get_ref()).await))
    }

    async fn drop_message(
        &self,
        request: Request<v1::DropMessageRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        self.drop_delivery(request.into_inner())
            .await
            .map_err(refused)?;
        Ok(Response::new(v1::Empty {}))
    }

    async fn repair(
        &self,
        request: Request<RepairRequest>,
    ) -> Result<Response<RepairResponse>, Status> {
        let repair = convert::repair(request.into_inner()).map_err(refused)?;
        let xid = repair.xid;
        self.check_skip(&repair).map_err(refused)?;
        tracing::info!(
            %xid,
            branch = repair.branch.map(|branch| branch.0),
            verb = ?repair.verb,
            by = %repair.by,
            reason = %repair.reason,
            "an operator requested the repair of a transaction"
        );
        let take = |reply| match reply {
            Reply::Repaired(branches) => Ok(branches),
            other => Err(other),
        };
        let repaired = self
            .context
            .execute_with(core::Command::Repair(repair), (Some(xid), None), take)
            .await
            .map_err(refused)?;
        Ok(Response::new(RepairResponse {
            branches: repaired
                .into_iter()
                .map(|BranchId(number)| number)
                .collect(),
        }))
    }
}
