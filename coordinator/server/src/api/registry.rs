//! The service registry API: sessions announce and watch services, and other callers list them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use accede_core::limits::{GRACE_MS, MAX_URL_BYTES};
use accede_proto::v1::{
    Announce, Endpoints, ListServicesRequest, ListServicesResponse, registry_server,
    transaction_event::Body,
};
use tokio::time::{Instant, sleep_until};
use tonic::{Request, Response, Status};

use crate::{
    access::Caller,
    clock,
    context::{LeaderEpoch, ServerContext},
    dispatch::sessions::TransactionSession,
    limits::SERVICES_PER_SESSION,
    registry::{Announced, Registry},
    wire::{
        convert::{self, Checked},
        refusal,
    },
};

/// The services that one session has announced or watches. Dropping this removes the session's
/// endpoints from the registry.
pub(super) struct SessionRegistrations {
    registry: Arc<Registry>,
    caller: Caller,
    announced: BTreeSet<(String, String)>,
    watched: BTreeSet<String>,
}

impl SessionRegistrations {
    pub(super) fn new(context: &ServerContext, caller: Caller) -> Self {
        Self {
            registry: Arc::clone(&context.registry),
            caller,
            announced: BTreeSet::new(),
            watched: BTreeSet::new(),
        }
    }

    pub(super) fn announce(&mut self, Announce { service, endpoint }: Announce) -> Checked<()> {
        let service = self.has_room_for(service)?;
        self.caller.serves(&service)?;
        if endpoint.len() > MAX_URL_BYTES || endpoint.parse::<http::Uri>().is_err() {
            let text = format!(
                "the endpoint of {service:?} is not a URL; use a form such as http://stock-1:8001"
            );
            return Err(refusal::invalid(text).into());
        }
        if self.announced.insert((service.clone(), endpoint.clone())) {
            self.registry.add(&service, &endpoint);
        }
        Ok(())
    }

    pub(super) fn watch(
        &mut self,
        context: &ServerContext,
        session: &Arc<TransactionSession>,
        service: String,
    ) -> Checked<()> {
        let service = self.has_room_for(service)?;
        let leadership = context.leadership_changes().borrow().clone();
        if let Some(leadership) = leadership.filter(|_| self.watched.insert(service.clone())) {
            let (registry, session, ending) = (
                Arc::clone(&self.registry),
                Arc::clone(session),
                context.end_sessions.clone(),
            );
            tokio::spawn(async move {
                tokio::select! {
                    // Check for shutdown first: ending all sessions removes their endpoints, and
                    // watchers must not be told that.
                    biased;
                    () = ending.cancelled() => {}
                    () = leadership.ended.cancelled() => {}
                    () = session.output.closed().cancelled() => {}
                    () = push_changes(&registry, &service, &session, &leadership) => {}
                }
                registry.remove_if_unused(&service);
            });
        }
        Ok(())
    }

    fn has_room_for(&self, service: String) -> Checked<String> {
        let count = self.announced.len() + self.watched.len() + 1;
        convert::at_most(
            "the number of services in a session",
            count,
            SERVICES_PER_SESSION,
        )?;
        convert::name("service's name", service)
    }
}

impl Drop for SessionRegistrations {
    fn drop(&mut self) {
        for (service, endpoint) in &self.announced {
            self.registry.remove(service, endpoint);
        }
    }
}

async fn push_changes(
    registry: &Registry,
    service: &str,
    session: &TransactionSession,
    leadership: &LeaderEpoch,
) {
    let mut announced = registry.watch(service);
    loop {
        let list = endpoints(
            service.to_owned(),
            &announced.borrow_and_update(),
            Some(leadership),
        );
        let is_complete = list.complete;
        session.push(0, Body::Endpoints(list));
        tokio::select! {
            _ = announced.changed() => {}
            () = sleep_until(complete_at(leadership)), if !is_complete => {}
        }
    }
}

/// When the list of endpoints counts as complete: by then, every live client has found the new
/// leader.
fn complete_at(leadership: &LeaderEpoch) -> Instant {
    leadership.began + Duration::from_millis(GRACE_MS)
}

fn endpoints(
    service: String,
    announced: &Announced,
    leadership: Option<&LeaderEpoch>,
) -> Endpoints {
    Endpoints {
        service,
        endpoints: announced.keys().cloned().collect(),
        complete: leadership.is_some_and(|leadership| clock::now() >= complete_at(leadership)),
    }
}

pub(crate) struct RegistryService(pub(crate) Arc<ServerContext>);

#[tonic::async_trait]
impl registry_server::Registry for RegistryService {
    async fn list_services(
        &self,
        request: Request<ListServicesRequest>,
    ) -> Result<Response<ListServicesResponse>, Status> {
        let (wanted, leadership) = (
            request.into_inner().service,
            self.0.leadership_changes().borrow().clone(),
        );
        let all = self
            .0
            .registry
            .list()
            .into_iter()
            .filter(|(name, _)| wanted.is_empty() || *name == wanted);
        let services = all
            .map(|(name, announced)| endpoints(name, &announced, leadership.as_ref()))
            .collect();
        Ok(Response::new(ListServicesResponse { services }))
    }
}
