//! Compares the throughput of one-row branches through SeaORM and through sqlx, in alternating
//! rounds on a temporary PostgreSQL server.
//!
//! `cargo run --release -p accede-sea-orm --example rate`

#![allow(unreachable_pub, reason = "SeaORM's macros need public entities")]

use std::time::{Duration, Instant};

use accede_sea_orm::AtDatabase;
use accede_testkit::{BoxError, TestService};
use accede_tm_client::Options;
use futures_util::future::try_join_all;
use sea_orm::{entity::prelude::*, sea_query::ExprTrait as _};

const CLIENTS: i32 = 8;
const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_secs(2);

/// A row of the `stock` table.
#[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
#[sea_orm(table_name = "stock")]
pub struct Model {
    #[sea_orm(primary_key)]
    id: i32,
    count: i32,
}

/// The table has no relations.
#[derive(Clone, Copy, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

/// Committed global transactions per second, each with one branch.
async fn rate(
    service: &TestService<sqlx::Postgres>,
    branch: impl AsyncFn(i32) -> Result<(), BoxError>,
) -> Result<f64, BoxError> {
    #[expect(clippy::disallowed_methods, reason = "this program measures time")]
    let start = Instant::now();
    let client = async |row| {
        let mut count = 0_u32;
        while start.elapsed() < ROUND {
            let transaction = service.client.begin(Options::new("rate")).await?;
            transaction.scope(branch(row)).await?;
            transaction.commit().await?;
            count += 1;
        }
        Ok::<_, BoxError>(count)
    };
    let counts = try_join_all((1..=CLIENTS).map(client)).await?;
    service.settle().await?;
    Ok(f64::from(counts.iter().sum::<u32>()) / start.elapsed().as_secs_f64())
}

#[tokio::main]
#[expect(clippy::print_stdout, reason = "prints the measurements")]
async fn main() -> Result<(), BoxError> {
    let pool = sqlx::PgPool::connect(&accede_test_servers::postgres::database().await).await?;
    let table = "CREATE TABLE stock (id int PRIMARY KEY, count int NOT NULL);
        INSERT INTO stock SELECT generate_series(1, 1000), 0";
    sqlx::raw_sql(table).execute(&pool).await?;
    let service = TestService::start(&pool).await?;
    let db = AtDatabase::from(service.pool.clone());
    let with_sqlx = async |row| {
        let update = sqlx::query("UPDATE stock SET count = count + $1 WHERE id = $2");
        Ok(update
            .bind(1)
            .bind(row)
            .execute(&service.pool)
            .await
            .map(drop)?)
    };
    let with_sea_orm = async |row| {
        let update = Entity::update_many().col_expr(Column::Count, Expr::col(Column::Count).add(1));
        Ok(update
            .filter(Column::Id.eq(row))
            .exec(&db)
            .await
            .map(drop)?)
    };
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let (sqlx, sea_orm) = (
            rate(&service, with_sqlx).await?,
            rate(&service, with_sea_orm).await?,
        );
        println!("sqlx {sqlx:.0}/s, SeaORM {sea_orm:.0}/s");
        ratios.push(sea_orm / sqlx);
    }
    ratios.sort_by(f64::total_cmp);
    println!("median ratio: {:.2}", ratios[ROUNDS / 2]);
    service.shutdown().await
}
