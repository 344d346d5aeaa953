//! The stock service's handlers for TCC, 3PC and sagas.
//!
//! In TCC, an order reserves stock, which is deducted or released after the decision. The same
//! handlers form a 3PC participant, which is notified of the decision in an extra phase and can
//! then finish without the coordinator. In a saga, the deduction commits immediately, and a
//! compensation restocks the items if the order fails.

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
    steps::{TakeGoods, Taken},
};

use super::{Outcome, Store};

/// The quantity of a product to reserve for an order.
#[derive(Serialize, Deserialize)]
pub(super) struct Wanted {
    product: i64,
    count: i64,
}

pub(super) type Freeze = Tcc<Wanted, NotTaken<Outcome>, Outcome>;
pub(super) type Promise = Participant<Wanted, NotTaken<Outcome>, Outcome>;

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

            pub(super) struct Goods;

            impl Goods {
                #[tcc(resource = "stock.freeze", confirm = settle, cancel = release)]
                #[three_phase(resource = "stock.promise", do_commit = settle, abort = release)]
                async fn freeze(
                    &self,
                    tx: &mut $transaction,
                    wanted: Wanted,
                ) -> Result<Outcome, NotTaken<Outcome>> {
                    let outcome = sql::take(tx, wanted.product, wanted.count).await?;
                    if !matches!(outcome, Outcome::Taken { .. }) {
                        return Err(NotTaken::No(outcome));
                    }
                    sqlx::query(sql::FREEZE)
                        .bind(wanted.count)
                        .bind(wanted.product)
                        .execute(&mut *tx)
                        .await?;
                    Ok(outcome)
                }

                async fn settle(
                    &self,
                    tx: &mut $transaction,
                    wanted: Wanted,
                ) -> Result<(), HandlerError> {
                    sqlx::query(sql::SETTLE)
                        .bind(wanted.count)
                        .bind(wanted.product)
                        .execute(&mut *tx)
                        .await?;
                    Ok(())
                }

                async fn release(
                    &self,
                    tx: &mut $transaction,
                    wanted: Wanted,
                ) -> Result<(), HandlerError> {
                    sqlx::query(sql::RELEASE)
                        .bind(wanted.count)
                        .bind(wanted.count)
                        .bind(wanted.product)
                        .execute(&mut *tx)
                        .await?;
                    Ok(())
                }

                #[saga_step(resource = "stock.take", compensate = give_back)]
                async fn take(
                    &self,
                    tx: &mut $transaction,
                    step: StepInput<TakeGoods>,
                ) -> Result<Taken, HandlerError> {
                    let TakeGoods { product, count } = step.input;
                    let outcome = sql::take(tx, product, count).await?;
                    let (unit_price, _) = outcome
                        .taken(product)
                        .map_err(|error| HandlerError::definite(error.to_string()))?;
                    Ok(Taken { unit_price })
                }

                async fn give_back(
                    &self,
                    tx: &mut $transaction,
                    step: StepInput<TakeGoods>,
                ) -> Result<(), HandlerError> {
                    sqlx::query(sql::GIVE_BACK)
                        .bind(step.input.count)
                        .bind(step.input.product)
                        .execute(&mut *tx)
                        .await?;
                    Ok(())
                }
            }

            pub(super) fn actions() -> Actions {
                let goods = Arc::new(Goods);
                Actions {
                    freeze: Goods::freeze_tcc(&goods),
                    promise: Goods::freeze_three_phase(&goods),
                    take: Goods::take_step(&goods),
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
    async fn take(&self, product: i64, count: i64) -> sqlx::Result<Outcome> {
        let taken = self.call(Wanted { product, count }).await;
        taken.or_else(NotTaken::outcome)
    }
}

#[tonic::async_trait]
impl Store for Promise {
    async fn take(&self, product: i64, count: i64) -> sqlx::Result<Outcome> {
        let taken = self.call(Wanted { product, count }).await;
        taken.or_else(NotTaken::outcome)
    }
}
