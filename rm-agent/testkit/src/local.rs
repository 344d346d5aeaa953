//! A whole coordinator in the process of a test.

use std::net::{Ipv4Addr, SocketAddr};

use accede_server::{Error, Server, ServerConfig, limits::MIN_SEGMENT_BYTES};
use tempfile::TempDir;

/// A coordinator on a free port of loopback, for tests of services with their real agents and
/// clients. What it keeps is in a temporary directory, and gone with it.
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
    /// Starts one. Takes some milliseconds.
    ///
    /// # Errors
    /// When there is no room for its files or no port.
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

    /// What agents and clients take as its address.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.server.addr())
    }

    /// Ends it in order and removes its files. Without this, its tasks go on until the test's
    /// runtime ends.
    ///
    /// # Errors
    /// The failure that had ended it before.
    pub async fn shutdown(self) -> Result<(), Error> {
        let Self { server, home } = self;
        server.shutdown().await?;
        drop(home);
        Ok(())
    }
}
