//! Tracks which resources a connection serves, and which application must finish a branch.
//!
//! With Dubbo, SOFA RPC and HSF, clients before 2.1 register a TCC branch in the caller, although
//! only the provider has announced the action. A registration therefore does not prove that the
//! connection can finish the branch.

use std::{collections::BTreeSet, sync::Arc};

use accede_core::{Resource, Status, Walk, limits::MAX_NAME_BYTES};
use accede_seata::{
    Client, Stored,
    names::{self, ANY_APPLICATION},
};

use super::{Identity, Peer, machines};
use crate::{
    limits::SEATA_RESOURCES,
    wire::{convert::Checked, refusal},
};

/// The resource and the application that must finish a branch.
pub(super) struct Owner {
    pub(super) resource: Resource,
    pub(super) application: Arc<str>,
}

pub(super) fn named(application: &str, given: &str) -> names::Resource {
    names::Resource::of(application, given, MAX_NAME_BYTES)
}

pub(super) fn application_name(given: &str) -> Arc<str> {
    names::shortened(given.to_owned(), MAX_NAME_BYTES).into()
}

impl Peer {
    /// Records that the client has announced a resource. This is synchronous, because the next
    /// frame may already register a branch on that resource.
    pub(super) fn announce(&self, given: &str) {
        let name = named(&self.identity().application, given).name;
        self.refresh_id(&name, given);
        let mut announced = self.announced.lock();
        // Stop recording resources beyond the limit. `serve` then closes the connection.
        if announced.len() <= SEATA_RESOURCES {
            announced.insert(name);
        }
    }

    /// Replaces a resource id that was taken from an earlier branch and may have an old password.
    /// `seata-go` ignores orders with such an id, so the id that it sends itself takes precedence.
    fn refresh_id(&self, name: &str, given: &str) {
        if self.client() == Client::Go
            && let Some(known) = self.resources.lock().get_mut(name)
        {
            given.clone_into(known);
        }
    }

    /// Binds the name of a resource that the client has announced, and makes this connection
    /// eligible for that resource's orders.
    pub(super) async fn serve(&self, given: &str) -> Checked<Resource> {
        let names::Resource { name, database } = named(&self.identity().application, given);
        let (context, name) = (&self.context, Resource::from(name));
        match self.resources.lock() {
            known if known.contains_key(&name) => return Ok(name),
            known if known.len() >= SEATA_RESOURCES => {
                let what = "the list of resources";
                return Err(refusal::too_large(what, known.len() + 1, SEATA_RESOURCES).into());
            }
            _ => {}
        }
        let _names = context.names.lock().await;
        crate::api::names::bind(context, (self.session.agent, self.name()), &name, database)
            .await?;
        self.take_orders(&name, given);
        if let Some(identity) = self.registered.get().filter(|known| known.may_be_go()) {
            context.seata_go.add_user(given, &identity.owner);
        }
        let unowned = Resource::from(named(ANY_APPLICATION, given).name);
        if context.state.read().is_action(&unowned) {
            self.take_orders(&unowned, given);
        }
        Ok(name)
    }

    /// Restores the resources of a `seata-go` client from its unfinished branches, because it
    /// announces nothing after a reconnect.
    pub(super) async fn serve_again(&self) -> Checked<()> {
        let Identity {
            application,
            group,
            owner,
            ..
        } = self.identity();
        let engine = machines::engine(application, group);
        let kept: BTreeSet<String> = {
            let state = self.context.state.read();
            let open: Vec<_> = Status::ALL.into_iter().filter(|s| !s.has_ended()).collect();
            let open = state.transactions_in(&open, Walk::Up(None));
            let has_engine = state.is_action(&named(application, &engine).name.into());
            open.flat_map(|transaction| transaction.unfinished())
                .filter(|branch| branch.application() == Some(owner))
                .map(|branch| Stored::read(branch.payload()).resource.to_owned())
                .chain(has_engine.then_some(engine))
                .collect()
        };
        for given in kept.iter().filter(|given| !given.is_empty()) {
            self.serve(given).await?;
        }
        Ok(())
    }

    pub(super) fn take_orders(&self, name: &Resource, given: &str) {
        let (orders, mut known) = (&self.context.orders, self.resources.lock());
        if known.is_empty() {
            let application = Some(Arc::clone(&self.identity().owner));
            orders.attach(
                &self.session,
                self.name().to_owned(),
                application,
                &[],
                None,
            );
        }
        if known.insert(Arc::clone(name), given.to_owned()).is_none() {
            orders.serve(self.session.agent, name);
        }
    }

    /// Determines who must finish a branch that this connection registers.
    pub(super) async fn owner_of(&self, given: &str) -> Checked<Owner> {
        let Some(identity) = self.await_identity().await else {
            return self.infer_owner(given).await;
        };
        let own = named(&identity.application, given);
        // The client's own application finishes the branch if the resource is a database, or an
        // action that this connection announced. `seata-go` announces nothing after a reconnect, so
        // it always finishes its own branches.
        let is_own = own.database.is_some()
            || self.client() == Client::Go
            || self.announced.lock().contains(&own.name);
        if is_own {
            self.refresh_id(&own.name, given);
            return Ok(Owner {
                resource: self.serve(given).await?,
                application: Arc::clone(&identity.owner),
            });
        }
        let application = match self.context.orders.of_resource(&own.name) {
            (0, _) => self.provider_of(given).await?,
            _ => identity.application.clone(),
        };
        Ok(Owner {
            resource: named(&application, given).name.into(),
            application: application_name(&application),
        })
    }

    /// Determines who must finish a branch that arrives on a `seata-go` connection that has not
    /// named its application. This connection gets the branch's orders while it is open, so the
    /// inferred application matters only after it closes.
    async fn infer_owner(&self, given: &str) -> Checked<Owner> {
        if named(ANY_APPLICATION, given).database.is_some() {
            let user = self.context.seata_go.only_user(given);
            return Ok(Owner {
                resource: self.serve(given).await?,
                application: user.unwrap_or_else(|| ANY_APPLICATION.into()),
            });
        }
        let application = self.provider_of(given).await?;
        let resource = named(&application, given).name.into();
        self.take_orders(&resource, given);
        Ok(Owner {
            resource,
            application: application_name(&application),
        })
    }

    /// Returns the application that provides a TCC action: the only one that has ever announced it.
    /// If none has, the action goes to the first application that announces it.
    async fn provider_of(&self, given: &str) -> Checked<String> {
        let context = &self.context;
        let _names = context.names.lock().await;
        let mut providers: Vec<String> = {
            let state = context.state.read();
            let known = state
                .actions()
                .filter_map(|name| names::provider(name, given));
            known.map(str::to_owned).collect()
        };
        if providers.len() > 1 {
            return Err(refusal::invalid(format!(
                "the applications {providers:?} have all announced the action {given:?}, so \
                 this try is ambiguous; give each action its own name, and free an old name \
                 with `accede resource forget {}APPLICATION/{given}`",
                names::PREFIX
            ))
            .into());
        }
        if let Some(provider) = providers.pop() {
            return Ok(provider);
        }
        let name = named(ANY_APPLICATION, given).name.into();
        crate::api::names::bind(context, (self.session.agent, self.name()), &name, None).await?;
        Ok(ANY_APPLICATION.to_owned())
    }
}
