//! Receives messages, in a local transaction or in a global one.

use std::sync::{Arc, OnceLock};

use accede_rm_agent::{
    FencedTransaction,
    message::{Envelope, HandlerError, Received},
    subscriber,
};
use accede_tm_client::global_transaction;
use anyhow::Context as _;

use crate::{
    provider::{Event, Provider},
    service::{INSERT, Service},
    steps::{Run, Step},
};

pub(crate) struct Inbox {
    provider: Provider,
    /// The service needs the agent's pool, and the agent starts with its subscribers.
    service: OnceLock<Arc<Service>>,
}

impl Inbox {
    pub(crate) fn new(provider: &Provider) -> Self {
        Self {
            provider: provider.clone(),
            service: OnceLock::new(),
        }
    }

    pub(crate) fn open(&self, service: &Arc<Service>) {
        self.service.get_or_init(|| Arc::clone(service));
    }

    #[subscriber(topic = "entry.wanted", name = "scenarios.save")]
    pub(crate) async fn save(
        &self,
        tx: &mut FencedTransaction,
        message: Received<String>,
    ) -> Result<(), HandlerError> {
        let insert = sqlx::query(INSERT).bind(message.body);
        insert.execute(&mut *tx).await?;
        Ok(())
    }

    /// Reports after the commit, so that the provider can have a handled message delivered again.
    #[subscriber(topic = "steps.wanted", name = "scenarios.play")]
    pub(crate) async fn play(&self, envelope: Envelope<Vec<Step>>) -> Result<(), HandlerError> {
        let service = self.service.get().context("the service is starting")?;
        let result = receive(service, envelope).await?;
        self.provider.report(Event::new(result)).await.map(drop)
    }
}

#[global_transaction(client = service.client, name = "scenario")]
async fn receive(
    service: &Arc<Service>,
    envelope: Envelope<Vec<Step>>,
) -> anyhow::Result<&'static str> {
    let Some(message) = envelope.open().await? else {
        return Ok("duplicate");
    };
    Run::new(service).steps(&message.body).await?;
    Ok("received")
}
