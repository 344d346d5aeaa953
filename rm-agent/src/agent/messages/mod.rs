//! The agent's messaging tasks: relaying each database's outbox and reading from a broker. Messages
//! that the coordinator delivers arrive as orders instead.

mod broker;
mod coordinator;
pub(crate) mod half;
mod lease;
mod maintenance;
#[cfg(feature = "schema")]
pub(crate) mod operator;
mod reader;
mod relay;

use std::sync::{Arc, atomic::Ordering};

use accede_brokers::{Broker, Error as BrokerError};
use futures_util::future::{join_all, join3};
use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::coordinator::Coordinator;
pub(super) use self::reader::Reader;
use self::{
    broker::BrokerTransport,
    coordinator::CoordinatorTransport,
    relay::{Relay, Transport},
};
use super::{limits::BROKER_STARTUP_TIMEOUT, resource::Resource};
use crate::{
    engine::tables::messages::{MessageTables, no_table},
    error::Error,
};

/// An error after which the operation is retried with a delay.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The agent's messaging tasks before they are started.
pub(super) struct Messaging {
    pub(super) coordinator: Coordinator,
    pub(super) broker: Option<Broker>,
    pub(super) databases: Vec<(Arc<Resource>, Arc<dyn MessageTables>)>,
    pub(super) readers: Vec<Reader>,
    /// The application has declared that its databases send messages, so the coordinator monitors
    /// their relays even before the first message.
    pub(super) needs_relay: bool,
}

impl Messaging {
    /// Checks the broker and creates the subscriptions on it. A broker that is down is checked on
    /// first use.
    ///
    /// # Errors
    /// The broker's configuration would lose messages, or a database lacks the `accede_parked`
    /// table.
    pub(super) async fn check(&self) -> Result<(), Error> {
        let Some(broker) = &self.broker else {
            return Ok(());
        };
        let sender = timeout(BROKER_STARTUP_TIMEOUT, async {
            broker.sender().await.map(drop)
        });
        let readers = self
            .readers
            .iter()
            .map(|reader| timeout(BROKER_STARTUP_TIMEOUT, reader.check()));
        let tables = self
            .databases
            .iter()
            .map(|(_, tables)| timeout(BROKER_STARTUP_TIMEOUT, tables.has("accede_parked")));
        let (sender, readers, tables) = join3(sender, join_all(readers), join_all(tables)).await;
        if tables.into_iter().flatten().flatten().any(|has| !has) {
            return Err(no_table("accede_parked"));
        }
        for checked in readers.into_iter().chain([sender]).flatten() {
            if let Err(BrokerError::Unfit(why)) = checked {
                return Err(Error::Configuration(why));
            }
        }
        Ok(())
    }

    /// Spawns the tasks. `agent` is the name that operators see.
    pub(super) fn start(self, agent: &str, tracker: &TaskTracker, stop: &CancellationToken) {
        for (resource, tables) in self.databases {
            let (database, coordinator) = (Arc::clone(&resource), self.coordinator.clone());
            resource
                .needs_relay
                .store(self.needs_relay, Ordering::Relaxed);
            let upkeep = maintenance::run(
                Arc::clone(&resource),
                Arc::clone(&tables),
                coordinator.clone(),
            );
            tracker.spawn(stop.clone().run_until_cancelled_owned(upkeep));
            let transport: Box<dyn Transport> = match self.broker.clone() {
                Some(broker) => Box::new(BrokerTransport::new(broker, Arc::clone(&tables))),
                None => Box::new(CoordinatorTransport {
                    coordinator,
                    resource,
                }),
            };
            tracker.spawn(Relay::new(database, tables, transport, agent).run(stop.clone()));
        }
        for reader in self.readers {
            tracker.spawn(reader.run(agent.to_owned(), stop.clone()));
        }
    }
}
