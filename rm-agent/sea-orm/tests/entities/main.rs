//! Runs SeaORM in global transactions, with a real coordinator and on each database.

#![allow(unreachable_pub, reason = "SeaORM's macros need public entities")]

mod model;
mod rush;
mod statements;

use accede_rm_agent::message::Message;
use accede_sea_orm::AtDatabase;
use accede_test_servers::{mariadb, postgres};
use accede_testkit::{BoxError, TestDatabase, TestService};
use sea_orm::{
    ActiveValue::Set, DatabaseConnection, Schema, TransactionTrait as _, entity::prelude::*,
};
use sqlx::Pool;

use self::{
    model::{author, book, tag},
    statements::{new_author, new_tag},
};

async fn create_tables(db: &DatabaseConnection) -> Result<(), DbErr> {
    let schema = Schema::new(db.get_database_backend());
    for mood in schema.create_enum_from_entity(author::Entity) {
        db.execute(&mood).await?;
    }
    db.execute(&schema.create_table_from_entity(author::Entity))
        .await?;
    db.execute(&schema.create_table_from_entity(book::Entity))
        .await?;
    db.execute(&schema.create_table_from_entity(tag::Entity))
        .await?;
    let ann = new_author("ann").insert(db).await?;
    let book = |copies| book::ActiveModel {
        author_id: Set(ann.id),
        copies: Set(copies),
        ..Default::default()
    };
    book::Entity::insert_many([1, 2].map(book)).exec(db).await?;
    new_tag("old").insert(db).await.map(drop)
}

async fn contents(db: &DatabaseConnection) -> Result<String, DbErr> {
    Ok(format!(
        "{:?} {:?} {:?}",
        author::Entity::find().order_by_id_asc().all(db).await?,
        book::Entity::find().order_by_id_asc().all(db).await?,
        tag::Entity::find().order_by_id_asc().all(db).await?
    ))
}

async fn everything_is_undone<DB>(url: &str) -> Result<(), BoxError>
where
    DB: TestDatabase<AtPool: Into<AtDatabase>>,
    DatabaseConnection: From<Pool<DB>>,
{
    let pool = Pool::<DB>::connect(url).await?;
    let service = TestService::start(&pool).await?;
    let db: AtDatabase = service.pool.clone().into();
    let plain = DatabaseConnection::from(pool);
    create_tables(&db.plain()).await?;
    let before = contents(&plain).await?;
    for (name, case) in statements::all::<AtDatabase>() {
        let changes = async { case(&db).await.and(contents(&plain).await) };
        let changed = service.rollback(changes).await?;
        let is_mysql =
            plain.get_database_backend() == sea_orm::DbBackend::MySql && mariadb::is_mysql();
        if is_mysql && name == "insert from a select" {
            assert!(changed.is_err_and(|error| error.to_string().contains("cannot run inside")));
            continue;
        }
        assert_ne!(
            changed.map_err(|error| format!("{name}: {error}"))?,
            before,
            "{name}"
        );
        assert_eq!(contents(&plain).await?, before, "{name}");
    }
    // Run the same cases inside one local transaction, whose own rollback undoes them.
    for (name, case) in statements::all() {
        let tx = db.begin().await?;
        case(&tx)
            .await
            .map_err(|error| format!("{name}: {error}"))?;
        tx.rollback().await?;
        assert_eq!(contents(&plain).await?, before, "{name}");
    }

    let place = async |word| {
        let tx = db.begin().await?;
        new_tag(word).insert(&tx).await?;
        let nested = tx.begin().await?;
        nested.publish(Message::new("tagged", "never")).await?;
        nested.rollback().await?;
        tx.publish(Message::new("tagged", word)).await?;
        tx.commit().await
    };
    service.rollback(place("undone")).await??;
    service.commit(place("global")).await??;
    place("local").await?;
    assert_eq!(tag::Entity::find().count(&plain).await?, 3);
    // Without a subscriber, committed messages stay in the outbox. The relay deletes those of
    // rolled-back transactions.
    let sql = "SELECT body FROM accede_outbox ORDER BY id";
    let bodies = sea_orm::Statement::from_string(plain.get_database_backend(), sql);
    accede_test_servers::until(async || {
        let rows = plain.query_all_raw(bodies.clone()).await?;
        let found = rows.iter().map(|row| row.try_get::<Vec<u8>>("", "body"));
        let found = found.collect::<Result<Vec<_>, _>>()?;
        anyhow::ensure!(found == [&b"global"[..], b"local"], "{found:?}");
        Ok(())
    })
    .await?;
    service.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn seaorm_writes_are_undone_by_a_rollback_on_postgres() -> Result<(), BoxError> {
    everything_is_undone::<sqlx::Postgres>(&postgres::database().await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn seaorm_writes_are_undone_by_a_rollback_on_mariadb() -> Result<(), BoxError> {
    everything_is_undone::<sqlx::MySql>(&mariadb::database().await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn seaorm_writes_are_undone_by_a_rollback_on_sqlite() -> Result<(), BoxError> {
    let home = tempfile::tempdir()?;
    everything_is_undone::<sqlx::Sqlite>(&format!("sqlite://{}/db?mode=rwc", home.path().display()))
        .await
}
