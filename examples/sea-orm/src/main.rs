//! A stock service with SeaORM and actix-web, whose writes belong to its callers' global transactions.
//!
//! See `examples/README.md` for how to run it.

mod product;
#[cfg(test)]
mod tests;

use accede_actix_web::IncomingXid;
use accede_rm_agent::{RmAgent, message::Message, schema};
use accede_sea_orm::{AtDatabase, retry};
use actix_web::{
    App, HttpServer,
    error::{ErrorConflict, ErrorInternalServerError, ErrorNotFound},
    web::{self, Data, Path},
};
use anyhow::Context as _;
use sea_orm::{
    ActiveValue::Set, IntoActiveModel as _, QuerySelect as _, Schema, TransactionTrait as _,
    entity::prelude::*,
};

fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let url = std::env::var("DATABASE_URL").context("set DATABASE_URL to a PostgreSQL database")?;
    actix_web::rt::System::new().block_on(async {
        schema::create(&url).await?;
        let agent = RmAgent::builder("stock")
            .coordinator("http://127.0.0.1:7700")
            .postgres("stock", &url)
            .start()
            .await?;
        let db = AtDatabase::from(agent.postgres_pool("stock")?);
        create_table(&db).await?;
        let app = move || App::new().app_data(Data::new(db.clone())).configure(routes);
        HttpServer::new(app).bind("127.0.0.1:8082")?.run().await?;
        agent.shutdown().await;
        Ok(())
    })
}

async fn create_table(db: &AtDatabase) -> Result<(), DbErr> {
    let db = db.plain();
    let mut table =
        Schema::new(db.get_database_backend()).create_table_from_entity(product::Entity);
    db.execute(table.if_not_exists()).await?;
    let tea = product::ActiveModel {
        name: Set("tea".to_owned()),
        count: Set(10),
    };
    let insert = product::Entity::insert(tea).on_conflict_do_nothing();
    insert.exec(&db).await.map(drop)
}

fn routes(config: &mut web::ServiceConfig) {
    let products = web::scope("/products")
        .wrap(IncomingXid::strict())
        .route("/{name}", web::get().to(count))
        .route("/{name}/take", web::post().to(take));
    config.service(products);
}

async fn count(db: Data<AtDatabase>, name: Path<String>) -> actix_web::Result<String> {
    let product = product::Entity::find_by_id(&*name).one(db.get_ref()).await;
    let product = product.map_err(ErrorInternalServerError)?;
    Ok(product
        .ok_or_else(|| ErrorNotFound("no such product"))?
        .count
        .to_string())
}

async fn take(db: Data<AtDatabase>, name: Path<String>) -> actix_web::Result<String> {
    // Another order's rollback can restore the product while this one waits for it.
    let left = retry(|| take_one(&db, &name))
        .await
        .map_err(ErrorInternalServerError)?;
    Ok(left.ok_or_else(|| ErrorConflict("sold out"))?.to_string())
}

/// Takes one unit of a product. Returns how many are left, or `None` if it was sold out.
async fn take_one(db: &AtDatabase, name: &str) -> Result<Option<i32>, DbErr> {
    let tx = db.begin().await?;
    let product = product::Entity::find_by_id(name)
        .lock_exclusive()
        .one(&tx)
        .await?;
    let Some(product) = product.filter(|product| product.count > 0) else {
        return Ok(None);
    };
    let left = product.count - 1;
    let mut product = product.into_active_model();
    product.count = Set(left);
    product.update(&tx).await?;
    tx.publish(Message::new("product.taken", name.to_owned()).key(name))
        .await?;
    tx.commit().await?;
    Ok(Some(left))
}
