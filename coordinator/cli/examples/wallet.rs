//! The wallet service: keeps the guests' balances.

use accede::{Accede, schema, sqlite::AtPool, sqlx};
use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use serde::Deserialize;

/// Used unless `DATABASE_URL` is set.
const DEFAULT_DATABASE: &str = "sqlite://wallet.db?mode=rwc";
const LISTEN: &str = "127.0.0.1:8081";

/// The body of `POST /pay`.
#[derive(Deserialize)]
struct Payment {
    owner: String,
    euros: u32,
}

/// Joins the caller's transaction: the pool takes the XID from the request.
async fn pay(
    State(pool): State<AtPool>,
    Json(payment): Json<Payment>,
) -> Result<(), (StatusCode, String)> {
    let Payment { owner, euros } = payment;
    let paid =
        sqlx::query("UPDATE account SET euros = euros - $1 WHERE owner = $2 AND euros >= $1")
            .bind(i64::from(euros))
            .bind(&owner)
            .execute(&pool)
            .await
            .map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    match paid.rows_affected() {
        0 => Err((
            StatusCode::CONFLICT,
            format!("{owner} does not have {euros} euros"),
        )),
        _ => Ok(()),
    }
}

/// Handles `GET /accounts/ann`.
async fn account(
    State(pool): State<AtPool>,
    Path(owner): Path<String>,
) -> Result<String, (StatusCode, String)> {
    let euros: i64 = sqlx::query_scalar("SELECT euros FROM account WHERE owner = $1")
        .bind(&owner)
        .fetch_one(&pool)
        .await
        .map_err(|error| (StatusCode::NOT_FOUND, error.to_string()))?;
    Ok(format!("{owner} has {euros} euros\n"))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let database = std::env::var("DATABASE_URL").unwrap_or_else(|_| DEFAULT_DATABASE.to_owned());
    schema::create(&database).await?;
    let accede = Accede::builder("wallet").sqlite(&database).start().await?;
    let pool = accede.pool();
    // `plain` bypasses global transactions: use it for DDL, migrations and seed data.
    sqlx::raw_sql(
        "CREATE TABLE IF NOT EXISTS account (owner TEXT PRIMARY KEY, euros BIGINT NOT NULL);
         INSERT INTO account VALUES ('ann', 100) ON CONFLICT DO NOTHING;",
    )
    .execute(pool.plain())
    .await?;

    let app = Router::new()
        .route("/pay", post(pay))
        .route("/accounts/{owner}", get(account))
        .layer(accede.strict()) // last: it covers only the routes above it
        .with_state(pool);
    tracing::info!("the wallet serves http://{LISTEN}");
    axum::serve(tokio::net::TcpListener::bind(LISTEN).await?, app)
        .with_graceful_shutdown(async { tokio::signal::ctrl_c().await.unwrap_or_default() })
        .await?;
    accede.shutdown().await;
    Ok(())
}
