//! Logging, health checks, error mapping and shutdown, shared by the shop's services.

use std::{io::IsTerminal as _, time::Duration};

use accede::{Accede, agent::Error as AgentError};
use tokio::signal::unix::{SignalKind, signal};
use tonic::{Code, Status};
use tonic_health::server::HealthReporter;
use tracing_subscriber::EnvFilter;

/// How often a service checks whether it can still take part in transactions.
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);

/// Logs to stderr at the level in `RUST_LOG`, or at `info` by default.
pub fn start_logging() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .init();
}

/// Resolves when the process receives Ctrl-C or SIGTERM.
pub async fn asked_to_stop() {
    let mut terminate = match signal(SignalKind::terminate()) {
        Ok(terminate) => terminate,
        Err(error) => {
            tracing::error!(%error, "cannot listen for SIGTERM, stopping");
            return;
        }
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    tracing::info!("stopping");
}

/// Keeps the health service updated with whether the service can handle transactions.
pub async fn report_health(reporter: HealthReporter, accede: Accede<()>) {
    let mut interval = tokio::time::interval(HEALTH_INTERVAL);
    loop {
        interval.tick().await;
        let status = if accede.agent().is_ok_and(|agent| agent.status().is_ready()) {
            tonic_health::ServingStatus::Serving
        } else {
            tonic_health::ServingStatus::NotServing
        };
        reporter.set_service_status("", status).await;
    }
}

/// Why a reservation failed.
#[derive(Debug, thiserror::Error)]
pub enum NotTaken<O> {
    /// The service rejected the reservation for a business reason, such as too little stock.
    #[error("the reservation was rejected")]
    No(O),
    /// The agent returned an error.
    #[error(transparent)]
    Accede(#[from] AgentError),
    /// The database returned an error.
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

impl<O> NotTaken<O> {
    /// Returns the business reason for which the reservation was rejected.
    ///
    /// # Errors
    /// The agent or database error, if the request failed instead of being rejected.
    pub fn outcome(self) -> sqlx::Result<O> {
        match self {
            Self::No(outcome) => Ok(outcome),
            Self::Accede(error) => Err(error.into()),
            Self::Database(error) => Err(error),
        }
    }
}

/// Maps a database or coordinator error to a gRPC status. The code is `ABORTED` if retrying the
/// whole transaction may succeed.
#[must_use]
pub fn database_status(error: &sqlx::Error) -> Status {
    let own = AgentError::from_sqlx(error);
    let code = match own {
        Some(
            AgentError::Refused(_)
            | AgentError::LocalLockTimedOut { .. }
            | AgentError::GaveUp { .. }
            | AgentError::RolledBackMeanwhile { .. }
            | AgentError::CommitUnknown { .. },
        ) => Code::Aborted,
        Some(_) => Code::Internal,
        None if accede::agent::is_retryable(error) => Code::Aborted,
        None if error.as_database_error().is_some() => Code::Internal,
        None => Code::Unavailable,
    };
    let text = own.map_or_else(|| error.to_string(), ToString::to_string);
    tracing::warn!(error = text, "the local transaction failed");
    Status::new(code, text)
}

/// Serves these routes until the process is asked to stop, then stops Accede. Also serves health
/// checks, which need no transaction.
///
/// # Errors
/// If the address cannot be bound.
pub async fn serve(
    routes: tonic::service::Routes,
    listen: std::net::SocketAddr,
    accede: Accede<()>,
) -> Result<(), tonic::transport::Error> {
    let (reporter, health) = tonic_health::server::health_reporter();
    let reporting = tokio::spawn(report_health(reporter, accede.clone()));
    tracing::info!(%listen, "serving");
    tonic::transport::Server::builder()
        .add_routes(routes.add_service(health))
        .serve_with_shutdown(listen, asked_to_stop())
        .await?;
    reporting.abort();
    accede.shutdown().await;
    Ok(())
}
