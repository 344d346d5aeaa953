//! The coordinator daemon as a library: the state machine behind a durable log, and the APIs
//! through which transaction managers, resource managers and operators reach it.
//!
//! ```no_run
//! # use accede_server::{Server, ServerConfig};
//! # async fn run() -> Result<(), accede_server::Error> {
//! let server = Server::start(ServerConfig::new("/var/lib/accede")).await?;
//! println!("listening on {}", server.addr());
//! tokio::select! {
//!     error = server.failed() => return Err(error),
//!     _ = tokio::signal::ctrl_c() => {}
//! }
//! server.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! The way of a request: a handler checks it and queues a command; the driver puts what is queued
//! into one log entry, or a burst into several; when an entry is durable and applied, the driver
//! hands out the answers and carries out the effects, in log order.

pub mod access;
mod api;
pub mod backup;
mod clock;
mod cluster;
mod compat;
pub mod config;
mod context;
mod dispatch;
mod error;
pub mod limits;
mod net;
mod pipeline;
mod registry;
mod server;
mod telemetry;
mod wire;

pub use cluster::name::{DEFAULT_PEER_PORT, MemberName};
pub use config::settings::{DEFAULT_PORT, ServerConfig};
pub use error::Error;
pub use net::guard::guarded;
pub use server::{Left, Server};
pub use telemetry::metrics::{
    ALERTS, Alert, HISTOGRAMS, Histogram, Kind as MetricKind, Metric, TABLE as METRICS,
};
pub use wire::refusal::REFUSAL_KEY;
