//! The agent's side of the session with the coordinator.

use std::sync::Arc;

use accede_link::process;
use accede_link::session::{BranchFrames, ClusterId, ConnectProblem, QueuedFrames, Role};
use accede_proto::header;
use accede_proto::v1::{
    Announce, OpenBranchSession, Refusal, Resource as WireResource, Subscription, Traced,
    branch_event::Body as EventBody, branch_request::Body as RequestBody, refusal::Code,
};
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tonic::{metadata::AsciiMetadataValue, transport::Channel};

use super::{
    clusters::Clusters, monitor::Monitor, orders::Orders, participant::Participant,
    resource::Resource, turns::TurnSession,
};

pub(super) struct AgentRole {
    pub(super) name: String,
    pub(super) agent: u64,
    pub(super) orders: Vec<Arc<Orders>>,
    monitors: Vec<Arc<Monitor>>,
    clusters: Arc<Clusters>,
    announce: Option<Announce>,
    /// The resources that the latest request to open a session announced, as indexes into `orders`.
    announced: Mutex<Vec<usize>>,
    /// The trace context that the coordinator has sent ahead of the next order.
    traced: Mutex<Option<Traced>>,
    turns: TurnSession,
}

impl AgentRole {
    pub(super) fn new(
        name: String,
        agent: u64,
        orders: Vec<Arc<Orders>>,
        monitors: Vec<Arc<Monitor>>,
        clusters: Arc<Clusters>,
        announce: Option<Announce>,
        turns: TurnSession,
    ) -> Self {
        Self {
            name,
            agent,
            orders,
            monitors,
            clusters,
            announce,
            announced: Mutex::new(Vec::new()),
            traced: Mutex::default(),
            turns,
        }
    }

    fn name_without_host(&self) -> &str {
        let name = self.name.rsplit_once('@');
        name.map_or(&self.name, |(name, _)| name)
    }
}

impl Role<BranchFrames> for AgentRole {
    fn headers(&self) -> Vec<(&'static str, AsciiMetadataValue)> {
        let description = process::describe_agent(self.name_without_host(), None);
        vec![(header::PROCESS, description)]
    }

    fn dialed(
        &self,
        channel: Channel,
        authorization: Option<AsciiMetadataValue>,
    ) -> BoxFuture<'_, ()> {
        self.turns.dialed((channel.clone(), authorization.clone()));
        let reports = self.monitors.iter().map(|monitor| {
            monitor.dialed(
                self.name_without_host(),
                (channel.clone(), authorization.clone()),
            )
        });
        let reports = join_all(reports);
        Box::pin(async { drop(reports.await) })
    }

    fn disconnected(&self) {
        self.turns.disconnected();
        self.turns.registrar.quiet.forget();
        for monitor in &self.monitors {
            monitor.disconnected();
        }
    }

    fn opening(&self, cluster: Option<ClusterId>) -> RequestBody {
        let mut announced = self.announced.lock();
        announced.clear();
        let mut resources = Vec::new();
        let mut subscriptions = Vec::new();
        for (index, orders) in self.orders.iter().enumerate() {
            let resource = orders.resource();
            if let Some(identity) = resource.announcement() {
                announced.push(index);
                if let Participant::Subscriber { receive, .. } = orders.participant() {
                    subscriptions.push(Subscription {
                        topic: receive.topic().to_owned(),
                        name: resource.name.as_ref().to_owned(),
                    });
                }
                resources.push(WireResource {
                    name: resource.name.as_ref().to_owned(),
                    database_id: identity.database.map_or_else(Vec::new, Vec::from).into(),
                });
            }
        }
        RequestBody::Open(OpenBranchSession {
            agent_name: self.name.clone(),
            agent: self.agent,
            resources,
            subscriptions,
            // Prefer the cluster id that is stored in the databases: after `accede schema adopt`
            // has moved them, they know the new cluster before any coordinator reports it.
            cluster_id: self
                .clusters
                .ours()
                .or(cluster)
                .map_or_else(Vec::new, |cluster| cluster.as_bytes().to_vec())
                .into(),
        })
    }

    fn opened(
        &self,
        _: EventBody,
        cluster: ClusterId,
        queue: &QueuedFrames<'_, BranchFrames>,
    ) -> Result<Vec<RequestBody>, String> {
        // Drop responses to the previous connection's orders. The coordinator repeats unanswered
        // orders.
        queue.discard();
        self.clusters.join(cluster);
        for monitor in &self.monitors {
            monitor.opened.notify_one();
        }
        let announced = std::mem::take(&mut *self.announced.lock());
        let resources = announced.iter().map(|&index| self.orders[index].resource());
        let is_database =
            |it: &&Arc<Resource>| it.announcement().is_some_and(|it| it.database.is_some());
        let databases = resources.clone().filter(is_database);
        self.turns
            .open(databases.map(|it| it.name.to_string()).collect());
        resources.for_each(|resource| resource.take(cluster));
        Ok(self
            .announce
            .iter()
            .cloned()
            .map(RequestBody::Announce)
            .collect())
    }

    fn opening_refused(&self, refusal: &Refusal) {
        if refusal.code() != Code::ResourceMismatch {
            return;
        }
        let mut resources = self.orders.iter().map(|orders| orders.resource());
        if let Some(blamed) = resources.find(|resource| *resource.name == *refusal.resource) {
            blamed.refuse(refusal);
        }
    }

    fn leaves_cluster(&self, problem: &ConnectProblem) -> bool {
        let problem = problem.to_string();
        for orders in &self.orders {
            orders.resource().mark_foreign_cluster(&problem);
        }
        self.clusters.leave()
    }

    fn news(&self, news: EventBody) {
        let order = match news {
            EventBody::Order(order) => order,
            EventBody::Traced(traced) => {
                *self.traced.lock() = Some(traced);
                return;
            }
            EventBody::TableWritten(written) => {
                let table = std::iter::once(&*written.table);
                return (self.turns.registrar.quiet).note_written(&written.resource, table);
            }
            news => return tracing::debug!(?news, "ignored an unexpected event"),
        };
        let traced = self
            .traced
            .lock()
            .take()
            .filter(|traced| traced.xid == order.xid);
        let orders = self
            .orders
            .iter()
            .find(|orders| *orders.resource().name == *order.resource);
        match orders {
            Some(orders) => {
                orders.accept(&order, traced.as_ref().map(|traced| &*traced.traceparent))
            }
            // This agent never announced the resource, so no response would be correct.
            None => tracing::warn!(
                resource = %order.resource,
                "ignored an order for a resource that this agent does not have"
            ),
        }
    }

    fn delivery_refused(&self, body: &RequestBody, refusal: &Refusal) {
        let (what, xid) = match body {
            RequestBody::Done(done) => ("done", done.xid),
            RequestBody::Withdrawn(withdrawn) => ("withdrawn", withdrawn.xid),
            RequestBody::Doomed(doomed) => ("doomed", doomed.xid),
            _ => ("other", 0),
        };
        tracing::warn!(
            xid = format_args!("{xid:016x}"),
            what,
            code = ?refusal.code(),
            reason = %refusal.message,
            "the coordinator refused the message that ends phase one of a branch"
        );
    }
}
