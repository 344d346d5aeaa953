//! The coordinator daemon as a library: the state machine behind a durable log, and the APIs for
//! transaction managers, resource managers and operators.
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
//! A handler validates each request and queues a command. The driver batches the queued commands
//! into one log entry, or into several during a burst. Once an entry is durable and applied, the
//! driver sends the responses and executes the effects, in log order.

pub mod access;
mod api;
pub mod backup;
mod clock;
mod cluster;
mod compat;
pub mod config;
mod context;
mod databases;
mod dispatch;
mod error;
pub mod limits;
mod net;
mod pipeline;
mod processes;
mod registry;
mod server;
mod telemetry;
mod victims;
mod waits;
mod wire;
mod written_tables;

pub use cluster::name::{DEFAULT_PEER_PORT, MemberName};
pub use config::settings::{DEFAULT_PORT, ServerConfig};
pub use error::Error;
pub use net::descriptors::raise_file_limit;
pub use net::guard::guarded;
pub use server::{Left, Server};
pub use telemetry::metrics::{
    ALERTS, Alert, HISTOGRAMS, Histogram, Kind as MetricKind, Metric, TABLE as METRICS,
};
pub use wire::refusal::REFUSAL_KEY;
