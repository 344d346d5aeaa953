//! Distributed transactions for Rust services: a request commits in the databases of all services,
//! or in none. Your SQL stays as it is, and Accede restores the rows after a rollback.
//!
//! This is a whole service, with the features `axum` and `reqwest`. It needs a coordinator, such as
//! `accede dev`, and the tables from `accede schema create "$DATABASE_URL"`.
//!
//! ```no_run
//! use accede::{Accede, AtPool, HttpClient, transaction};
//! use axum::{Router, extract::State, http::StatusCode, routing::post};
//!
//! #[derive(Clone)]
//! struct App {
//!     pool: AtPool,
//!     http: HttpClient,
//! }
//!
//! /// `Ok` commits here and in the wallet service. `Err` undoes both.
//! #[transaction(retries = 3)]
//! async fn book(app: &App, guest: &str) -> anyhow::Result<()> {
//!     let insert = sqlx::query("INSERT INTO booking (guest) VALUES ($1)");
//!     insert.bind(guest).execute(&app.pool).await?;
//!     let payment = serde_json::json!({ "owner": guest, "euros": 30 });
//!     let call = app.http.post("http://127.0.0.1:8081/pay").json(&payment);
//!     call.send().await?.error_for_status()?;
//!     Ok(())
//! }
//!
//! async fn post_book(State(app): State<App>, guest: String) -> Result<(), (StatusCode, String)> {
//!     let booked = book(&app, &guest).await;
//!     booked.map_err(|error| (StatusCode::CONFLICT, error.to_string()))
//! }
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//!     let url = std::env::var("DATABASE_URL")?;
//!     let accede = Accede::builder("booking").postgres(&url).start().await?;
//!     let app = App {
//!         pool: accede.pool(),
//!         http: accede.http(reqwest::Client::new()),
//!     };
//!     let routes = Router::new().route("/book", post(post_book));
//!     let listener = tokio::net::TcpListener::bind("127.0.0.1:8082").await?;
//!     axum::serve(listener, routes.layer(accede.layer()).with_state(app)).await?;
//!     accede.shutdown().await;
//!     Ok(())
//! }
//! ```
//!
//! [`Accede::spawn`] starts background workers, and [`Accede::for_test`] is the way in for tests.
//! [`agent`] and [`client`] are the libraries underneath, with TCC, sagas, messages and locks.
//!
//! | feature | adds |
//! |---|---|
//! | `axum`, `actix-web`, `tonic` | that framework's error types, and `Accede::actix` |
//! | `reqwest` | `Accede::http` |
//! | `sea-orm` | `sea_orm::AtDatabase`, which is made from the pool |
//! | `rustls-aws-lc-rs`, `rustls-ring` | that default provider for rustls, installed before `main` |
//! | `nats`, `rabbitmq`, `kafka`, `redis` | that broker for messages |

#[doc(hidden)]
pub mod __macros;
mod builder;
mod database;
mod error;
#[cfg(doctest)]
mod guides;
mod instance;
mod running;
mod tls;

pub use accede_rm_agent as agent;
#[doc(no_inline)]
pub use accede_rm_agent::{
    AtConnection, AtPool, AtTransaction, carry, job, local, mariadb, message, postgres, propagate,
    retry, schema, spawn_in_transaction, sqlite, sqlx,
};
pub use accede_rm_macros::{
    saga_step_through_accede as saga_step, subscriber_through_accede as subscriber,
    tcc_through_accede as tcc, three_phase_through_accede as three_phase,
};
#[cfg(feature = "sea-orm")]
pub use accede_sea_orm as sea_orm;
pub use accede_tm_client as client;
/// Runs an async function in a global transaction: `Ok` commits it, and `Err` rolls it back. If the
/// caller is in a transaction, the function joins that one.
///
/// It takes the keys of [`client::global_transaction`] except `client`, such as `timeout = "30s"`
/// and `retries = 3`. The function's error must be able to report a failed commit:
///
/// - any type with `From<accede::Error>`, such as `anyhow::Error`, `Box<dyn Error>`,
///   `actix_web::Error`, `tonic::Status` and the error of `axum::response::Result`
/// - `sqlx::Error` or SeaORM's `DbErr`
/// - `StatusCode`, `(StatusCode, String)` or axum's `Response`
/// - `(StatusCode, Json<T>)`, where `T` is `serde_json::Value`, `String` or has `From<accede::Error>`
///
pub use accede_tm_macros::transaction;
pub use builder::Builder;
pub use database::Database;
pub use error::Error;
pub use instance::Accede;
/// The reqwest client that [`Accede::http`] returns.
#[cfg(feature = "reqwest")]
pub type HttpClient = reqwest_middleware::ClientWithMiddleware;

/// The names that most services need.
pub mod prelude {
    #[cfg(feature = "reqwest")]
    pub use crate::HttpClient;
    pub use crate::{Accede, AtConnection, AtPool, AtTransaction, job, local, transaction};
}
