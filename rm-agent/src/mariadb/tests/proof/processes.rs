//! A coordinator and an `accede proxy`, as the processes that users run.

use std::{
    collections::BTreeMap,
    fs::File,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use accede_proto::{
    Xid,
    v1::{
        BeginRequest, CommitRequest, GetOutcomeRequest, ListRowLocksRequest, RollBackRequest,
        RowLockMode, Status, operator_client::OperatorClient,
        transactions_client::TransactionsClient,
    },
};
use accede_test_servers::{free_port, until};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

/// The `accede` that `ACCEDE_TEST_DAEMON` names, or else the one that was built with this test.
pub(super) fn binary() -> PathBuf {
    let test = std::env::current_exe().expect("a test knows its own file");
    let named = std::env::var_os("ACCEDE_TEST_DAEMON");
    named.map_or_else(|| test.with_file_name("../accede"), PathBuf::from)
}

/// Both are killed when this is dropped.
pub(super) struct Processes {
    /// Where the proxy's clients connect.
    pub(super) address: String,
    coordinator: Channel,
    children: Vec<Child>,
    home: TempDir,
}

impl Processes {
    /// Starts them for the database at `url`, and waits until they serve.
    pub(super) async fn start(url: &str) -> Self {
        let [address, listen] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let coordinator = format!("http://{listen}");
        let endpoint = Endpoint::from_shared(coordinator.clone()).expect("a URL");
        let mut processes = Self {
            address: address.clone(),
            coordinator: endpoint.connect_lazy(),
            children: Vec::new(),
            home: TempDir::new().expect("a directory"),
        };
        processes.spawn(&["serve", "--listen", &listen, "--data-dir", "data"]);
        let serves = until(async || Ok(TcpStream::connect(&listen).await?));
        serves.await.expect("the coordinator listens");
        let flags = ["--listen", &address, "--coordinator", &coordinator];
        // The sessions' settings are one text with an executable comment, which could hide a write.
        processes.spawn(&[&["proxy", url, "--require-transaction=false"][..], &flags].concat());
        let serves = until(async || Ok(TcpStream::connect(&address).await?));
        serves.await.expect("the proxy listens");
        processes
    }

    fn spawn(&mut self, arguments: &[&str]) {
        let binary = std::fs::canonicalize(binary()).expect("the binary exists");
        let log = File::create(self.home.path().join(arguments[0])).expect("a file");
        let child = Command::new(binary)
            .args(arguments)
            .current_dir(self.home.path())
            // The tests' own variables would be read as settings.
            .env_clear()
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        self.children.push(child.expect("it starts"));
    }

    fn transactions(&self) -> TransactionsClient<Channel> {
        TransactionsClient::new(self.coordinator.clone())
    }

    pub(super) async fn begin(&self) -> Xid {
        let request = BeginRequest {
            name: "proof".into(),
            timeout_ms: 300_000,
            ..BeginRequest::default()
        };
        let begun = until(async || Ok(self.transactions().begin(request.clone()).await?));
        Xid::from_u64(begun.await.expect("begins").get_ref().xid).expect("an XID")
    }

    /// Decides a transaction, and waits until it has ended.
    pub(super) async fn decide(&self, xid: Xid, commits: bool) -> Status {
        let (mut transactions, xid) = (self.transactions(), xid.as_u64());
        let decided = if commits {
            transactions.commit(CommitRequest { xid }).await
        } else {
            let reason = "the test says so".into();
            let request = RollBackRequest { xid, reason };
            transactions.roll_back(request).await
        };
        decided.expect("decided");
        let ended = until(async || {
            let outcome = transactions.get_outcome(GetOutcomeRequest { xid }).await?;
            match outcome.get_ref().status() {
                ended @ (Status::Committed | Status::RolledBack | Status::Stuck) => Ok(ended),
                status => Err(std::io::Error::other(status.as_str_name()).into()),
            }
        });
        ended.await.expect("the transaction ends")
    }

    /// Each key that a transaction has locked, and whether its lock is exclusive.
    pub(super) async fn locked_keys(&self, xid: Xid) -> BTreeMap<Vec<u8>, bool> {
        let request = ListRowLocksRequest {
            xid: xid.as_u64(),
            limit: 10_000,
            ..ListRowLocksRequest::default()
        };
        let mut operator = OperatorClient::new(self.coordinator.clone());
        let listed = operator.list_row_locks(request).await.expect("listed");
        let locks = listed.into_inner().row_locks.into_iter().map(|lock| {
            let mut modes = lock.holders.iter().map(|holder| holder.mode());
            let is_exclusive = modes.any(|mode| mode == RowLockMode::Exclusive);
            (lock.key.to_vec(), is_exclusive)
        });
        locks.collect()
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for child in &mut self.children {
            // The process may have exited already.
            let _ = child.kill().and_then(|()| child.wait());
        }
        if std::thread::panicking() {
            for log in ["serve", "proxy"] {
                let output = std::fs::read_to_string(self.home.path().join(log));
                println!("accede {log}:\n{}", output.unwrap_or_default());
            }
        }
    }
}
