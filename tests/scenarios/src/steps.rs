//! Runs the steps of one request.

use std::{mem, sync::Arc, time::Duration};

use accede_rm_agent::{AtTransaction, retry};
use accede_tm_client::{
    Ended, Error, GlobalTransaction, Options, Outcome, SagaError, context, global_transaction,
    local, spawn_in_transaction,
};
use anyhow::{Context as _, Result, bail};
use axum::http::StatusCode;
use futures_util::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{
    errors::name_of,
    saga::{self, Planned},
    service::{COUNT, INSERT, Service},
};

/// A name and its arguments.
pub(crate) type Step = Vec<Value>;

#[derive(Clone)]
pub(crate) struct Run {
    service: Arc<Service>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    notes: Vec<String>,
    status: StatusCode,
    pending: Vec<AtTransaction>,
    /// The entries that hooks have asked for, because a hook cannot await.
    due: Vec<String>,
}

#[derive(Deserialize)]
struct LockOptions {
    wait: f64,
    shared: bool,
    permits: u32,
}

struct Arguments<'a>(std::slice::Iter<'a, Value>);

impl Arguments<'_> {
    fn take<T: DeserializeOwned>(&mut self) -> Result<T> {
        let argument = self.0.next().context("the step lacks an argument")?;
        Ok(T::deserialize(argument)?)
    }

    fn text(&mut self) -> Result<String> {
        self.take()
    }

    fn steps(&mut self) -> Result<Vec<Step>> {
        self.take()
    }
}

impl Run {
    pub(crate) fn new(service: &Arc<Service>) -> Self {
        Self {
            service: Arc::clone(service),
            state: Arc::default(),
        }
    }

    /// Returns the status and the body of the response.
    pub(crate) async fn answer(self, steps: &[Step]) -> (StatusCode, Value) {
        let result = self.steps(steps).await;
        let State {
            notes,
            status,
            pending,
            ..
        } = mem::take(&mut *self.state.lock());
        for tx in pending {
            if let Err(error) = tx.commit().await {
                tracing::info!(%error, "a pending local transaction has failed");
            }
        }
        match result {
            Ok(()) => (status, json!({ "notes": notes })),
            Err(error) => {
                tracing::info!("a step has failed: {error}");
                let answer = json!({ "notes": notes, "error": name_of(&error) });
                (StatusCode::INTERNAL_SERVER_ERROR, answer)
            }
        }
    }

    pub(crate) fn steps<'a>(&'a self, steps: &'a [Step]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            for step in steps {
                self.start(Arguments(step.iter()))?.await?;
            }
            Ok(())
        })
    }

    /// Each step has a future of its own, so that nested steps need little of the stack.
    fn start<'a>(&'a self, mut with: Arguments<'a>) -> Result<BoxFuture<'a, Result<()>>> {
        macro_rules! steps {
            ($($name:literal => $work:expr,)*) => {
                match with.text()?.as_str() {
                    $($name => Ok(async move { $work }.boxed()),)*
                    name => bail!("unknown step {name}"),
                }
            };
        }
        let service = &*self.service;
        let Service { calls, actions, .. } = service;
        steps! {
            "write" => service.save(&with.text()?).await,
            "add" => service.add(&with.text()?, with.take()?).await,
            "count" => self.note(service.count(&with.text()?).await),
            "sql" => service.execute(&with.text()?).await,
            "sql_on_pool" => service.execute_on_pool(&with.text()?).await,
            "abandon" => service.abandon(&with.take::<Vec<_>>()?).await,
            "pending" => self.leave_pending(&with.text()?).await,
            "publish" => service.publish(&with.text()?).await,
            "call" => calls.call(&with.text()?, &with.steps()?).await,
            "put" => calls.put(&with.text()?, &with.steps()?).await,
            "get" => calls.get(&with.text()?, &with.steps()?).await,
            "call_with_hidden_retry" => {
                calls.call_with_hidden_retry(&with.text()?, &with.steps()?).await
            },
            "respond" => self.respond_with(with.take()?),
            "after_commit" => self.hook(with.text()?, |end| matches!(end, Ended::Committed(_))),
            "after_rollback" => self.hook(with.text()?, |end| matches!(end, Ended::RolledBack(_))),
            "outcome" => self.note(self.outcome(&with.text()?).await),
            "roll_back_only" => Ok(context::doom("asked")?),
            "fail" => bail!("the step failed"),
            "transaction" => self.transaction_with_hooks(&with.steps()?).await,
            "transaction_with_retries" => self.transaction_with_retries(&with.steps()?).await,
            "keyed" => {
                let (key, request, result) = (with.text()?, with.take()?, with.text()?);
                self.note(self.keyed(&key, &request, result, &with.steps()?).await)
            },
            "atomic" => self.atomic(&with.steps()?).await,
            "local" => local(self.steps(&with.steps()?)).await,
            "retry" => {
                let steps = with.steps()?;
                retry(|| self.steps(&steps)).await
            },
            "catch" => match self.steps(&with.steps()?).await {
                Err(error) => self.note(Ok(name_of(&error))),
                done => done,
            },
            "lose" => tokio::spawn(self.clone().own(with.steps()?)).await?,
            "spawn" => Ok(spawn_in_transaction(self.clone().own(with.steps()?)).map(drop)?),
            "race" => self.race(&with.steps()?, &with.steps()?).await,
            "act" => self.note(actions.call(&with.text()?, with.take()?).await),
            "saga" => self.saga(&with.take::<Vec<_>>()?, None).await,
            "saga_in" => self.saga_in(&with.take::<Vec<_>>()?, with.take()?).await,
            "lock" => self.lock(with.text()?, with.take()?, &with.steps()?).await,
        }
    }

    async fn own(self, steps: Vec<Step>) -> Result<()> {
        self.steps(&steps).await
    }

    fn note(&self, result: Result<impl ToString>) -> Result<()> {
        self.state.lock().notes.push(result?.to_string());
        Ok(())
    }

    fn respond_with(&self, status: u16) -> Result<()> {
        self.state.lock().status = status.try_into()?;
        Ok(())
    }

    /// Only the steps that stand directly in it use the local transaction.
    async fn atomic(&self, steps: &[Step]) -> Result<()> {
        let mut tx = self.service.pool.begin().await?;
        for step in steps {
            let mut with = Arguments(step.iter());
            match with.text()?.as_str() {
                "write" => {
                    sqlx::query(INSERT)
                        .bind(with.text()?)
                        .execute(&mut *tx)
                        .await?;
                }
                "count" => {
                    let count = sqlx::query_scalar::<_, i64>(COUNT).bind(with.text()?);
                    self.note(Ok(count.fetch_one(&mut *tx).await?))?;
                }
                _ => self.start(Arguments(step.iter()))?.await?,
            }
        }
        Ok(tx.commit().await?)
    }

    async fn leave_pending(&self, id: &str) -> Result<()> {
        let mut tx = self.service.pool.begin().await?;
        let add = sqlx::query("SELECT add_entry($1)").bind(id);
        add.execute(&mut *tx).await?;
        self.state.lock().pending.push(tx);
        Ok(())
    }

    async fn outcome(&self, xid: &str) -> Result<&'static str> {
        Ok(match self.service.client.outcome(xid.parse()?).await? {
            Outcome::Active => "ACTIVE",
            Outcome::Committed(_) => "COMMITTED",
            Outcome::RolledBack(_) => "ROLLED_BACK",
            other => bail!("the outcome is {other:?}"),
        })
    }

    fn hook(&self, id: String, is_due: fn(&Ended) -> bool) -> Result<()> {
        let state = Arc::clone(&self.state);
        Ok(self.service.client.after_end(move |ended| {
            assert!(!id.starts_with("bad"), "a hook can fail only by a panic");
            state.lock().due.extend(is_due(ended).then_some(id));
        })?)
    }

    async fn transaction_with_hooks(&self, steps: &[Step]) -> Result<()> {
        let result = self.transaction(steps).await;
        let due = mem::take(&mut self.state.lock().due);
        for id in due {
            self.service.save(&id).await?;
        }
        result
    }

    #[global_transaction(client = self.service.client, name = "scenario", timeout = "30s")]
    async fn transaction(&self, steps: &[Step]) -> Result<()> {
        self.steps(steps).await
    }

    #[global_transaction(client = self.service.client, name = "scenario", retries = 2)]
    async fn transaction_with_retries(&self, steps: &[Step]) -> Result<()> {
        self.steps(steps).await
    }

    #[global_transaction(
        client = self.service.client, name = "scenario", timeout = "30s",
        key = key, request = request, database = self.service.pool
    )]
    async fn keyed(
        &self,
        key: &str,
        request: &Value,
        result: String,
        steps: &[Step],
    ) -> Result<String> {
        self.steps(steps).await.map(|()| result)
    }

    async fn race(&self, one: &[Step], other: &[Step]) -> Result<()> {
        tokio::select! {
            result = self.steps(one) => result,
            result = self.steps(other) => result,
        }
    }

    async fn saga(&self, plan: &[Planned], within: Option<&GlobalTransaction>) -> Result<()> {
        let saga = saga::build(plan).map_err(SagaError::from)?;
        let outcome = match within {
            Some(transaction) => saga.run_in(transaction).await?,
            None => saga.run(&self.service.client).await?,
        };
        for step in plan {
            self.note(Ok(outcome.result::<String>(&step.name())?))?;
        }
        Ok(())
    }

    /// A saga joins only a transaction whose handle it is given.
    async fn saga_in(&self, plan: &[Planned], commits: bool) -> Result<()> {
        let transaction = self.service.client.begin(Options::new("scenario")).await?;
        if let Err(error) = self.saga(plan, Some(&transaction)).await {
            self.note(Ok(name_of(&error)))?;
        }
        if commits {
            transaction.commit().await.map_err(Error::from)?;
        } else {
            transaction.rollback("asked").await?;
        }
        Ok(())
    }

    async fn lock(&self, name: String, options: LockOptions, steps: &[Step]) -> Result<()> {
        let wait = Duration::from_secs_f64(options.wait);
        let request = self.service.client.lock(name).wait(wait);
        let lock = match (options.shared, options.permits) {
            (true, _) => request.shared().await?,
            (false, 0) => request.await?,
            (false, permits) => request.permits(permits).await?,
        };
        self.note(Ok(lock.token()))?;
        let result = lock.run(self.steps(steps)).await?;
        lock.release().await?;
        result
    }
}
