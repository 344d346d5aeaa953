//! An order that takes stock, charges a card and sends an email: all of it, or none.

use std::{env, sync::Arc, time::Duration};

use accede_rm_agent::message::{Message, Publish, Received};
use accede_rm_agent::tcc::{Tcc, Unfenced};
use accede_rm_agent::{AtPool, FencedTransaction, RmAgent, subscriber, tcc};
use accede_tm_client::{Error, TransactionClient, global_transaction};
use anyhow::{Result, ensure};
use axum::{Json, Router, extract::State, http::StatusCode, routing};
use serde_json::{Value, json};

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Order {
    id: String,
    product: String,
    cents: i32,
}

/// The service for payments and email. Its calls are idempotent by their reference.
struct Provider {
    http: reqwest::Client,
    url: String,
}

impl Provider {
    #[tcc(resource = "card.charge", confirm = capture, cancel = void)]
    async fn charge(&self, call: &mut Unfenced, order: Order) -> Result<String> {
        let fields = json!({"reference": call.key(), "order": order.id, "cents": order.cents});
        let payment = self.post("/authorize", fields).await?;
        Ok(serde_json::from_value(payment["id"].clone())?)
    }

    async fn capture(&self, call: &mut Unfenced, _: Order) -> Result<()> {
        let fields = json!({"reference": call.key()});
        self.post("/capture", fields).await.map(drop)
    }

    /// A cancel can overtake its try, and the provider forgets a void for an unknown reference.
    /// Charging first makes the reference known, so a late try finds its payment voided.
    async fn void(&self, call: &mut Unfenced, order: Order) -> Result<()> {
        if let Err(error) = self.charge(call, order).await {
            ensure!(status(&error) == StatusCode::PAYMENT_REQUIRED, error);
        }
        let fields = json!({"reference": call.key()});
        self.post("/void", fields).await.map(drop)
    }

    #[subscriber(topic = "order.placed", name = "email")]
    async fn email(&self, _: &mut FencedTransaction, placed: Received<Value>) -> Result<()> {
        let fields = json!({"reference": placed.id().to_string(), "order": placed.body["id"]});
        self.post("/email", fields).await.map(drop)
    }

    async fn post(&self, path: &str, fields: Value) -> Result<Value> {
        let request = self.http.post(format!("{}{path}", self.url)).json(&fields);
        let response = request.timeout(Duration::from_secs(10)).send().await?;
        ensure!(response.status() != 402, StatusCode::PAYMENT_REQUIRED);
        Ok(response.error_for_status()?.json().await?)
    }
}

#[derive(Clone)]
struct Shop {
    client: TransactionClient,
    pool: AtPool,
    charge: Tcc<Order, anyhow::Error, String>,
}

#[global_transaction(client = shop.client, name = "order", timeout = "10s",
    key = order.id, request = order, database = shop.pool)]
#[tracing::instrument(skip_all, err)]
async fn place(shop: &Shop, order: &Order) -> Result<Value> {
    // A statement on the pool commits by itself, and is repeated after a conflict.
    let take = sqlx::query("UPDATE stock SET units = units - 1 WHERE product = $1 AND units > 0");
    let taken = take.bind(&order.product).execute(&shop.pool).await?;
    ensure!(taken.rows_affected() == 1, StatusCode::CONFLICT);

    let payment = shop.charge.call(order.clone()).await?;

    let mut tx = shop.pool.begin().await?;
    sqlx::query("INSERT INTO orders VALUES ($1, $2, $3, $4)")
        .bind(&order.id)
        .bind(&order.product)
        .bind(order.cents)
        .bind(&payment)
        .execute(&mut *tx)
        .await?;
    let placed = Message::json("order.placed", &json!({"id": order.id}))?;
    tx.publish(placed).await?;
    tx.commit().await?;
    Ok(json!({"id": order.id, "payment": payment}))
}

async fn orders(State(shop): State<Shop>, Json(order): Json<Order>) -> (StatusCode, Json<Value>) {
    match place(&shop, &order).await {
        Ok(placed) => (StatusCode::OK, Json(placed)),
        Err(error) => (status(&error), Json(json!({"error": error.to_string()}))),
    }
}

/// A declined card and a product that is sold out fail with their status as the error.
fn status(error: &anyhow::Error) -> StatusCode {
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(&status), _) => status,
        (_, Some(Error::KeyReused { .. })) => StatusCode::UNPROCESSABLE_ENTITY,
        (_, Some(Error::InProgress { .. })) => StatusCode::TOO_EARLY,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let coordinator = env::var("ACCEDE_COORDINATOR")?;
    let provider = Arc::new(Provider {
        http: reqwest::Client::new(),
        url: env::var("PROVIDER_URL")?,
    });
    let charge = Provider::charge_tcc(&provider);
    let agent = RmAgent::builder("checkout")
        .coordinator(&coordinator)
        .postgres("checkout-db", &env::var("DATABASE_URL")?)
        .tcc_unfenced(&charge)
        .subscriber("checkout-db", &Provider::email_subscriber(&provider))
        .start()
        .await?;
    let shop = Shop {
        client: TransactionClient::connect(coordinator).await?,
        pool: agent.postgres_pool("checkout-db")?,
        charge,
    };
    let app = Router::new()
        .route("/orders", routing::post(orders))
        .route("/health", routing::get("ok"))
        .with_state(shop);
    let address = format!("127.0.0.1:{}", env::var("PORT")?);
    Ok(axum::serve(tokio::net::TcpListener::bind(address).await?, app).await?)
}
