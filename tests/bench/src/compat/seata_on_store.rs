//! The Seata server with `store.mode=db`, for `cluster`.

use std::{path::Path, time::Duration};

use super::{Server, Workload, comparison::measure};
use crate::{report::progress, store::Store};

const DATABASE: &str = "seata";
/// Seata runs phase two for at most `queryLimit` transactions a second, so that must not be the limit.
const SETTINGS: [&str; 8] = [
    "mode=db",
    "db.datasource=hikari",
    "db.dbType=postgresql",
    "db.driverClassName=org.postgresql.Driver",
    "db.user=postgres",
    "db.password=unused",
    "db.maxConn=30",
    "db.queryLimit=10000",
];

/// A running server. It listens on all addresses, so it needs [`crate::network_namespace`].
pub(crate) struct Seata(Server);

impl Seata {
    /// Creates its tables, starts it, and warms it up.
    ///
    /// # Errors
    /// Fails if it does not start or does not commit a transaction.
    pub(crate) async fn start(libraries: &Path, store: &Store) -> anyhow::Result<Self> {
        store.create(DATABASE).await?;
        store
            .execute(DATABASE, include_str!("../../seata-server/tables.sql"))
            .await?;
        let url = format!("db.url=jdbc:postgresql://{}/{DATABASE}", store.address);
        let settings = SETTINGS.into_iter().chain([url.as_str()]);
        let flags = Vec::from_iter(settings.map(|setting| format!("-Dseata.store.{setting}")));
        let seata = Self(Server::seata_with(libraries, &flags.join(" ")).await?);
        progress("warming up Seata");
        seata.rates(64, seata.0.warm_up).await?;
        Ok(seata)
    }

    /// Runs the `seata-at` workload. Returns how many transactions a second finished phase two, and
    /// how many got the response to their commit.
    pub(crate) async fn rates(&self, in_flight: u32, time: Duration) -> anyhow::Result<(f64, f64)> {
        let round = measure(&self.0, Workload::SeataAt, in_flight, time).await?;
        Ok((round.per_s, round.answered_per_s))
    }

    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.0.running.stop().await
    }
}
