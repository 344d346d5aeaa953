//! The actions `pay` and `book`, as TCC branches without a database.

use std::sync::Arc;

use accede_rm_agent::{
    tcc,
    tcc::{HandlerError, Tcc, Unfenced},
};
use anyhow::{Result, anyhow, bail};
use serde_json::Value;

use crate::provider::{Event, Provider};

pub(crate) struct Actions {
    pub(crate) pay: Tcc<Value, anyhow::Error, String>,
    pub(crate) book: Tcc<Value, anyhow::Error, String>,
}

impl Actions {
    pub(crate) fn new(provider: &Provider) -> Self {
        let handlers = Arc::new(Handlers(provider.clone()));
        Self {
            pay: Handlers::pay_tcc(&handlers),
            book: Handlers::book_tcc(&handlers),
        }
    }

    pub(crate) async fn call(&self, name: &str, input: Value) -> Result<String> {
        match name {
            "pay" => self.pay.call(input).await,
            "book" => self.book.call(input).await,
            _ => bail!("unknown action {name}"),
        }
    }
}

struct Handlers(Provider);

impl Handlers {
    #[tcc(resource = "pay", confirm = confirm, cancel = cancel)]
    async fn pay(&self, branch: &mut Unfenced, input: Value) -> Result<String, anyhow::Error> {
        let result = self.report("run", branch, input).await;
        result.map_err(|error| anyhow!("{error:?}"))
    }

    #[tcc(resource = "book", confirm = keep, cancel = cancel)]
    async fn book(&self, branch: &mut Unfenced, input: Value) -> Result<String, anyhow::Error> {
        self.pay(branch, input).await
    }

    async fn confirm(&self, branch: &mut Unfenced, input: Value) -> Result<(), HandlerError> {
        self.report("confirm", branch, input).await.map(drop)
    }

    async fn keep(&self, _: &mut Unfenced, _: Value) -> Result<(), HandlerError> {
        Ok(())
    }

    async fn cancel(&self, branch: &mut Unfenced, input: Value) -> Result<(), HandlerError> {
        self.report("cancel", branch, input).await.map(drop)
    }

    async fn report(
        &self,
        handler: &'static str,
        branch: &Unfenced,
        input: Value,
    ) -> Result<String, HandlerError> {
        let event = Event::of_branch(handler, branch.xid(), branch.branch(), input);
        self.0.report(event).await
    }
}
