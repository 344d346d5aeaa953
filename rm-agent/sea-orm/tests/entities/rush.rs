//! Thirty orders for one row share a pool of eight connections. A tenth are declined, and none is retried.

use accede_sea_orm::AtDatabase;
use accede_test_servers::{mariadb, postgres};
use accede_testkit::{BoxError, TestDatabase, TestService};
use futures_util::future::try_join_all;
use sea_orm::{
    ActiveValue::Set, IntoActiveModel as _, QuerySelect as _, TransactionTrait as _,
    entity::prelude::*,
};
use sqlx::Pool;

use crate::{
    create_tables,
    model::{author, book},
};

async fn add_copy(db: &AtDatabase) -> Result<(), DbErr> {
    let tx = db.begin().await?;
    // Under MariaDB's snapshot isolation, an earlier read fails the lock on a direct connection too.
    if tx.get_database_backend() == sea_orm::DbBackend::Postgres {
        author::Entity::find().one(&tx).await?;
    }
    let found = book::Entity::find_by_id(1)
        .lock_exclusive()
        .one(&tx)
        .await?;
    let found = found.expect("the book exists");
    let mut changed = found.clone().into_active_model();
    changed.copies = Set(found.copies + 1);
    changed.update(&tx).await?;
    tx.commit().await
}

async fn no_order_fails<DB>(url: &str) -> Result<(), BoxError>
where
    DB: TestDatabase<AtPool: Into<AtDatabase>>,
{
    let service = TestService::start(&Pool::<DB>::connect(url).await?).await?;
    let db: AtDatabase = service.pool.clone().into();
    create_tables(&db.plain()).await?;
    let order = async |number: i32| {
        let work = async { add_copy(&db).await.and(add_copy(&db).await) };
        match number % 10 {
            1 => service.rollback(work).await??,
            _ => service.commit(work).await??,
        }
        Ok::<_, BoxError>(())
    };
    try_join_all((0..30).map(order)).await?;
    let book = book::Entity::find_by_id(1).one(&db.plain()).await?;
    assert_eq!(book.map(|book| book.copies), Some(1 + 2 * 27));
    service.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_order_fails_on_postgres() -> Result<(), BoxError> {
    no_order_fails::<sqlx::Postgres>(&postgres::database().await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_order_fails_on_mariadb() -> Result<(), BoxError> {
    no_order_fails::<sqlx::MySql>(&mariadb::database().await).await
}
