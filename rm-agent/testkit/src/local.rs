//! Runs a complete coordinator in the test's process.

use std::net::{Ipv4Addr, SocketAddr};

use accede_server::{Error, Server, ServerConfig, limits::MIN_SEGMENT_BYTES};
use tempfile::TempDir;

/// A coordinator on a free loopback port, for testing services with their real agents and clients.
/// Its data is in a temporary directory that is removed with it.
///
/// ```no_run
/// # async fn test(database: &str) -> Result<(), Box<dyn std::error::Error>> {
/// use accede_rm_agent::{RmAgent, schema};
/// use accede_testkit::LocalCoordinator;
///
/// let coordinator = LocalCoordinator::start().await?;
/// schema::create(database).await?;
/// let agent = RmAgent::builder("wallet")
///     .coordinator(coordinator.url())
///     .postgres("wallet", database)
///     .start()
///     .await?;
/// // … call the service's functions inside a transaction, and look at its tables
/// agent.shutdown().await;
/// coordinator.shutdown().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct LocalCoordinator {
    server: Server,
    home: TempDir,
}

impl LocalCoordinator {
    /// Starts a coordinator, which takes a few milliseconds.
    ///
    /// # Errors
    /// If its files cannot be created or no port is available.
    pub async fn start() -> Result<Self, Error> {
        let home = tempfile::tempdir().map_err(|error| Error::Setting {
            setting: "data_dir",
            value: std::env::temp_dir().display().to_string(),
            reason: error.to_string(),
        })?;
        let mut config = ServerConfig::new(home.path());
        config.listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        config.segment_bytes = MIN_SEGMENT_BYTES;
        config.for_trials();
        let server = Server::start(config).await?;
        Ok(Self { server, home })
    }

    /// The address to give to agents and clients.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.server.addr())
    }

    pub(crate) fn left(&self) -> accede_server::Left {
        self.server.left()
    }

    /// Shuts the coordinator down gracefully and removes its files. Otherwise, its tasks run until
    /// the test's runtime stops.
    ///
    /// # Errors
    /// The failure that stopped the coordinator earlier, if any.
    pub async fn shutdown(self) -> Result<(), Error> {
        let Self { server, home } = self;
        server.shutdown().await?;
        drop(home);
        Ok(())
    }
}
