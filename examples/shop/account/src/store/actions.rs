//! The account service's handlers for TCC, 3PC and sagas.
//!
//! In TCC, an order reserves money, which is debited or released after the decision. The same
//! handlers form a 3PC participant, which is notified of the decision in an extra phase and can
//! then finish without the coordinator. In a saga, the debit commits immediately, and a
//! compensation refunds it if the order fails.

use std::sync::Arc;

use accede::{
    agent::{
        saga::{HandlerError, SagaAction, StepInput},
        tcc::Tcc,
        three_phase::Participant,
    },
    saga_step, tcc, three_phase,
};
use serde::{Deserialize, Serialize};
use shop_api::{
    database::DatabaseKind,
    service::NotTaken,
    steps::{self, TakeMoney, WrittenDown},
};

use super::{Outcome, Store};

/// The amount to reserve from a customer's account.
#[derive(Serialize, Deserialize)]
pub(super) struct Payment {
    user: i64,
    cents: i64,
}

pub(super) type Freeze = Tcc<Payment, NotTaken<Outcome>, Outcome>;
pub(super) type Promise = Participant<Payment, NotTaken<Outcome>, Outcome>;

/// The service's TCC, 3PC and saga handlers. The mode determines which of them the agent serves.
pub(super) struct Actions {
    pub(super) freeze: Freeze,
    pub(super) promise: Promise,
    pub(super) take: SagaAction,
}

/// Defines the handlers for one kind of database. The kinds differ in their placeholder syntax.
macro_rules! handlers {
    ($kind:ident, $transaction:ty) => {
        mod $kind {
            use super::*;
            use crate::store::sql::$kind as sql;

            pub(super) struct Accounts;

            impl Accounts {
                #[tcc(resource = "account.freeze", confirm = settle, cancel = release)]
                #[three_phase(resource = "account.promise", do_commit = settle, abort = release)]
                async fn freeze(
                    &self,
                    tx: &mut $transaction,
                    wanted: Payment,
                ) -> Result<Outcome, NotTaken<Outcome>> {
                    let outcome = sql::take(tx, wanted.user, wanted.cents).await?;
                    if !matches!(outcome, Outcome::Taken { .. }) {
                        return Err(NotTaken::No(outcome));
                    }
                    sqlx::query(sql::FREEZE)
                        .bind(wanted.cents)
                        .bind(wanted.user)
                        .execute(&mut *tx)
                        .await?;
                    Ok(outcome)
                }

                async fn settle(
                    &self,
                    tx: &mut $transaction,
                    wanted: Payment,
                ) -> Result<(), HandlerError> {
                    sqlx::query(sql::SETTLE)
                        .bind(wanted.cents)
                        .bind(wanted.user)
                        .execute(&mut *tx)
                        .await?;
                    Ok(())
                }

                async fn release(
                    &self,
                    tx: &mut $transaction,
                    wanted: Payment,
                ) -> Result<(), HandlerError> {
                    sqlx::query(sql::RELEASE)
                        .bind(wanted.cents)
                        .bind(wanted.cents)
                        .bind(wanted.user)
                        .execute(&mut *tx)
                        .await?;
                    Ok(())
                }

                #[saga_step(resource = "account.take", compensate = give_back)]
                async fn take(
                    &self,
                    tx: &mut $transaction,
                    step: StepInput<TakeMoney>,
                ) -> Result<i64, HandlerError> {
                    let user = step.input.user;
                    let WrittenDown { paid, .. } = step.result(steps::ORDER)?;
                    let outcome = sql::take(tx, user, paid).await?;
                    outcome
                        .taken(user, paid)
                        .map_err(|error| HandlerError::definite(error.to_string()))?;
                    Ok(paid)
                }

                async fn give_back(
                    &self,
                    tx: &mut $transaction,
                    step: StepInput<TakeMoney>,
                ) -> Result<(), HandlerError> {
                    let paid: Option<i64> = step.own_result()?;
                    sqlx::query(sql::GIVE_BACK)
                        .bind(paid)
                        .bind(step.input.user)
                        .execute(&mut *tx)
                        .await?;
                    Ok(())
                }
            }

            pub(super) fn actions() -> Actions {
                let accounts = Arc::new(Accounts);
                Actions {
                    freeze: Accounts::freeze_tcc(&accounts),
                    promise: Accounts::freeze_three_phase(&accounts),
                    take: Accounts::take_step(&accounts),
                }
            }
        }
    };
}

handlers!(postgres, accede::postgres::FencedTransaction);
handlers!(mariadb, accede::mariadb::FencedTransaction);
handlers!(sqlite, accede::sqlite::FencedTransaction);

impl Actions {
    /// Returns the TCC, 3PC and saga handlers for this kind of database.
    pub(super) fn of(kind: DatabaseKind) -> Self {
        match kind {
            DatabaseKind::Postgres => postgres::actions(),
            DatabaseKind::MariaDb | DatabaseKind::MySql => mariadb::actions(),
            DatabaseKind::Sqlite => sqlite::actions(),
        }
    }
}

#[tonic::async_trait]
impl Store for Freeze {
    async fn take(&self, user: i64, cents: i64) -> sqlx::Result<Outcome> {
        let taken = self.call(Payment { user, cents }).await;
        taken.or_else(NotTaken::outcome)
    }
}

#[tonic::async_trait]
impl Store for Promise {
    async fn take(&self, user: i64, cents: i64) -> sqlx::Result<Outcome> {
        let taken = self.call(Payment { user, cents }).await;
        taken.or_else(NotTaken::outcome)
    }
}
