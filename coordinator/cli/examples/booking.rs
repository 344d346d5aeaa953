//! The booking service: books a room and charges the wallet service, in one global transaction.

use std::time::Duration;

use accede::{Accede, HttpClient, schema, sqlite::AtPool, sqlx, transaction};
use axum::{
    Json, Router,
    extract::State,
    http::StatusCode,
    routing::{get, post},
};
use serde::Deserialize;
use serde_json::json;

/// Used unless `DATABASE_URL` is set.
const DEFAULT_DATABASE: &str = "sqlite://booking.db?mode=rwc";
const LISTEN: &str = "127.0.0.1:8082";
const WALLET: &str = "http://127.0.0.1:8081";

#[derive(Clone)]
struct App {
    pool: AtPool,
    http: HttpClient,
}

/// The body of `POST /book`.
#[derive(Deserialize)]
struct Booking {
    guest: String,
    room: String,
    euros: u32,
    /// How long to keep the transaction open after the payment.
    #[serde(default)]
    seconds: u64,
}

/// A global transaction: `Ok` commits in both databases, `Err` undoes both.
#[transaction(timeout = "2min")]
async fn book(app: &App, booking: &Booking) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO booking (room, guest) VALUES ($1, $2)")
        .bind(&booking.room)
        .bind(&booking.guest)
        .execute(&app.pool)
        .await?;
    let paid = app
        .http
        .post(format!("{WALLET}/pay"))
        .json(&json!({ "owner": booking.guest, "euros": booking.euros }))
        .send()
        .await?;
    anyhow::ensure!(paid.status().is_success(), "{}", paid.text().await?);
    tokio::time::sleep(Duration::from_secs(booking.seconds)).await;
    Ok(())
}

async fn post_book(State(app): State<App>, Json(booking): Json<Booking>) -> (StatusCode, String) {
    let Booking { guest, room, .. } = &booking;
    match book(&app, &booking).await {
        Ok(()) => (StatusCode::OK, format!("{guest} has the {room} room\n")),
        Err(error) => (
            StatusCode::CONFLICT,
            format!("nothing is booked: {error}\n"),
        ),
    }
}

/// Handles `GET /rooms`.
async fn rooms(State(app): State<App>) -> Result<String, (StatusCode, String)> {
    let rooms: Vec<(String, String)> = sqlx::query_as("SELECT room, guest FROM booking")
        .fetch_all(&app.pool)
        .await
        .map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let lines = rooms
        .iter()
        .map(|(room, guest)| format!("{room}: {guest}\n"));
    Ok(lines.collect())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let database = std::env::var("DATABASE_URL").unwrap_or_else(|_| DEFAULT_DATABASE.to_owned());
    schema::create(&database).await?;
    let accede = Accede::builder("booking").sqlite(&database).start().await?;
    let app = App {
        pool: accede.pool(),
        http: accede.http(reqwest::Client::new()),
    };
    sqlx::raw_sql(
        "CREATE TABLE IF NOT EXISTS booking (room TEXT PRIMARY KEY, guest TEXT NOT NULL)",
    )
    .execute(app.pool.plain())
    .await?;

    let routes = Router::new()
        .route("/book", post(post_book))
        .route("/rooms", get(rooms))
        .layer(accede.layer())
        .with_state(app);
    tracing::info!("booking serves http://{LISTEN}");
    axum::serve(tokio::net::TcpListener::bind(LISTEN).await?, routes)
        .with_graceful_shutdown(async { tokio::signal::ctrl_c().await.unwrap_or_default() })
        .await?;
    accede.shutdown().await;
    Ok(())
}
