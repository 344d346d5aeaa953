//! Starts the servers to compare. Their ports are fixed, because each run has its own network
//! namespace.

use std::{
    path::{Path, absolute},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use super::dtm::BRANCHES;
use crate::{child::Running, plain_http};

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The default ports of the Seata and DTM servers.
const DEFAULT_PORTS: (u16, u16) = (8091, 36789);

pub(super) struct Server {
    pub(super) name: &'static str,
    pub(super) running: Running,
    /// The ports for the Seata and DTM protocols.
    pub(super) seata: u16,
    pub(super) dtm: u16,
    pub(super) warm_up: Duration,
}

impl Server {
    pub(super) async fn accede(program: &Path) -> anyhow::Result<Self> {
        let (seata, dtm) = (18091, 16789);
        let flags = format!(
            "serve --data-dir data --seata-listen 127.0.0.1:{seata} --dtm-listen 127.0.0.1:{dtm} \
             --saga-callbacks http://{BRANCHES}"
        );
        let server = Self::start("Accede", &[&existing(program)?], &flags, (seata, dtm))?
            .listening(dtm)
            .await?;
        // Wait until the daemon is the leader: its DTM listener holds this request until then,
        // whereas its native port would refuse requests.
        let dtm_client = plain_http::Client::new(([127, 0, 0, 1], dtm).into());
        dtm_client
            .post("/api/ping", "")
            .await
            .with_context(|| server.running.tail())?;
        Ok(server)
    }

    pub(super) async fn seata(libraries: &Path) -> anyhow::Result<Self> {
        let store = "-Dseata.store.file.flush-disk-mode=sync -Dseata.store.file.flushDiskMode=sync";
        let flags = format!(
            "-Xmx2g -Dlog.home=. -Dlogging.level.root=warn {store} io.seata.server.ServerApplication"
        );
        let java = ["java", "-cp", &format!("{}/*", existing(libraries)?)];
        // A long warm-up lets the JIT compile the server's hot code.
        let server = Self {
            warm_up: Duration::from_secs(20),
            ..Self::start("Seata", &java, &flags, DEFAULT_PORTS)?
        };
        server.listening(DEFAULT_PORTS.0).await
    }

    pub(super) async fn dtm(program: &Path) -> anyhow::Result<Self> {
        Self::start(
            "DTM",
            &["LOG_LEVEL=warn", &existing(program)?],
            "",
            DEFAULT_PORTS,
        )?
        .listening(DEFAULT_PORTS.1)
        .await
    }

    fn start(
        name: &'static str,
        command: &[&str],
        flags: &str,
        (seata, dtm): (u16, u16),
    ) -> anyhow::Result<Self> {
        let folder = TempDir::with_prefix("accede-bench-")?;
        let home = folder.path().display().to_string();
        let argv = ["env", "-C", &home]
            .into_iter()
            .chain(command.iter().copied())
            .chain(flags.split_whitespace());
        let running = Running::start(name, "KILL", folder, argv)?;
        Ok(Self {
            name,
            running,
            seata,
            dtm,
            warm_up: Duration::from_secs(2),
        })
    }

    async fn listening(self, port: u16) -> anyhow::Result<Self> {
        self.running.listening(port, START_TIMEOUT).await?;
        Ok(self)
    }
}

fn existing(path: &Path) -> anyhow::Result<String> {
    ensure!(
        path.exists(),
        "{} does not exist; see --help",
        path.display()
    );
    Ok(absolute(path)?.display().to_string())
}
