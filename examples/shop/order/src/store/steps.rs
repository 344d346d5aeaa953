//! The order service's saga steps. In saga mode, a step saves the order and its compensation
//! cancels it. In mixed mode, a step packs the parcel.

use std::sync::Arc;

use accede::{
    agent::saga::{HandlerError, SagaAction, StepInput},
    saga_step,
};
use shop_api::{
    database::DatabaseKind,
    steps::{PackParcel, Taken, WriteDown, WrittenDown},
    v1::{CreateOrderRequest, Item},
};

use crate::{OrderError, check};

/// Builds the order, and computes its total from the prices that the stock steps returned.
fn priced(step: &StepInput<WriteDown>) -> Result<CreateOrderRequest, HandlerError> {
    let WriteDown {
        reference,
        user,
        lines,
    } = &step.input;
    let mut paid = 0_i64;
    for line in lines {
        let taken: Taken = step.result(&line.taken_by)?;
        paid = taken
            .unit_price
            .checked_mul(line.count)
            .and_then(|cost| paid.checked_add(cost))
            .ok_or_else(|| HandlerError::definite("the order total is too large"))?;
    }
    let items = lines.iter().map(|line| Item {
        product: line.product,
        count: line.count,
    });
    let order = CreateOrderRequest {
        reference: reference.clone(),
        user: *user,
        items: items.collect(),
        paid,
    };
    check(&order).map_err(|error| definite(&error))?;
    Ok(order)
}

fn definite(error: &OrderError) -> HandlerError {
    HandlerError::definite(error.to_string())
}

/// Defines the handlers for one kind of database. The kinds differ in their placeholder syntax.
macro_rules! handlers {
    ($kind:ident, $transaction:ty) => {
        mod $kind {
            use super::*;
            use crate::store::sql::$kind as sql;

            pub(super) struct Orders;

            impl Orders {
                #[saga_step(resource = "order.write", compensate = strike)]
                async fn write(
                    &self,
                    tx: &mut $transaction,
                    step: StepInput<WriteDown>,
                ) -> Result<WrittenDown, HandlerError> {
                    let order = priced(&step)?;
                    let paid = order.paid;
                    match sql::save_order(tx, &order).await? {
                        Some(order) => Ok(WrittenDown { order, paid }),
                        None => Err(definite(&OrderError::Exists(order.reference))),
                    }
                }

                async fn strike(
                    &self,
                    tx: &mut $transaction,
                    step: StepInput<WriteDown>,
                ) -> Result<(), HandlerError> {
                    let written: Option<WrittenDown> = step.own_result()?;
                    let Some(WrittenDown { order, .. }) = written else {
                        return Err(HandlerError::definite("the order number is unknown"));
                    };
                    for sql in [sql::DELETE_ITEMS, sql::DELETE_ORDER] {
                        sqlx::query(sql).bind(order).execute(&mut *tx).await?;
                    }
                    Ok(())
                }

                #[saga_step(resource = "parcel.pack", compensate = unpack)]
                async fn pack(
                    &self,
                    tx: &mut $transaction,
                    step: StepInput<PackParcel>,
                ) -> Result<(), HandlerError> {
                    sqlx::query(sql::PACK)
                        .bind(step.input.reference)
                        .bind(step.input.pieces)
                        .execute(&mut *tx)
                        .await?;
                    Ok(())
                }

                async fn unpack(
                    &self,
                    tx: &mut $transaction,
                    step: StepInput<PackParcel>,
                ) -> Result<(), HandlerError> {
                    sqlx::query(sql::UNPACK)
                        .bind(step.input.reference)
                        .execute(&mut *tx)
                        .await?;
                    Ok(())
                }
            }

            pub(super) fn steps() -> Steps {
                let orders = Arc::new(Orders);
                Steps {
                    write: Orders::write_step(&orders),
                    pack: Orders::pack_step(&orders),
                }
            }
        }
    };
}

handlers!(postgres, accede::postgres::FencedTransaction);
handlers!(mariadb, accede::mariadb::FencedTransaction);
handlers!(sqlite, accede::sqlite::FencedTransaction);

/// All of the service's saga steps. The mode determines which of them the agent serves.
pub(super) struct Steps {
    pub(super) write: SagaAction,
    pub(super) pack: SagaAction,
}

impl Steps {
    /// Returns the steps for this kind of database.
    pub(super) fn of(kind: DatabaseKind) -> Self {
        match kind {
            DatabaseKind::Postgres => postgres::steps(),
            DatabaseKind::MariaDb | DatabaseKind::MySql => mariadb::steps(),
            DatabaseKind::Sqlite => sqlite::steps(),
        }
    }
}
