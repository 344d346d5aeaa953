//! A test fixture: a real daemon with a text log, and a service whose saga steps it calls.

use std::{
    io::Write as _,
    path::Path,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use accede_proto::v1::{
    BeginRequest, RequestId, SagaStepPlan, StartSagaRequest,
    saga_step_plan::{OnTrouble, Participant},
    transactions_client::TransactionsClient,
};
use accede_tests::{
    daemon::{Daemon, free_port},
    eventually,
};
use anyhow::{Context as _, Result};
use axum::{Router, extract, http::StatusCode, routing::post};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::daemon::accede;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// Text with terminal escapes and a forged line, which the service returns when it refuses a call.
pub(crate) const HOSTILE: &str =
    "a\u{1b}[31mRED\u{1b}]0;title\u{7}\nFAKE line\r\u{9b}2J\u{202e}\u{2028}z";

pub(crate) struct Fixture {
    pub(crate) daemon: Daemon,
    /// The common prefix of the URLs at which the test service handles saga steps.
    pub(crate) steps: String,
    is_fixed: Arc<AtomicBool>,
    _folder: TempDir,
}

/// Handles a saga call. The `card` step is declined. Compensations of `hotel` and `car` fail until
/// they are fixed, and that of `slow` never returns.
async fn step(what: &str, call: &str, is_fixed: bool) -> (StatusCode, &'static str) {
    match (what, call.contains("\"compensate\"")) {
        ("card", false) => (StatusCode::GONE, HOSTILE),
        ("hotel" | "car", true) if !is_fixed => (StatusCode::GONE, HOSTILE),
        ("slow", true) => std::future::pending().await,
        _ => (StatusCode::NO_CONTENT, ""),
    }
}

/// Starts a daemon with its data in `folder`, without waiting.
pub(crate) fn spawn(folder: &Path, settings: &[&str]) -> Result<Daemon> {
    let settings = [&["--segment-bytes", "8MiB"], settings].concat();
    let program = Path::new(env!("CARGO_BIN_EXE_accede"));
    Daemon::spawn_as(program, &folder.join("data"), free_port(), &settings)
}

impl Fixture {
    pub(crate) async fn open(settings: &[&str]) -> Result<Self> {
        let (listener, is_fixed) = (
            TcpListener::bind("127.0.0.1:0").await?,
            Arc::new(AtomicBool::new(false)),
        );
        let steps = format!("http://{}/steps/", listener.local_addr()?);
        let seen = Arc::clone(&is_fixed);
        let handler = move |extract::Path(what): extract::Path<String>, call: String| {
            let is_fixed = seen.load(Ordering::Relaxed);
            async move { step(&what, &call, is_fixed).await }
        };
        let routes = Router::new().route("/steps/{what}", post(handler));
        tokio::spawn(async move { axum::serve(listener, routes).await });
        let folder = tempfile::tempdir()?;
        let daemon = spawn(
            folder.path(),
            &[&["--saga-callbacks", &steps], settings].concat(),
        )?;
        Ok(Self {
            daemon: daemon.serving(TIMEOUT).await?,
            steps,
            is_fixed,
            _folder: folder,
        })
    }

    /// Makes the failing compensations succeed from now on.
    pub(crate) fn fix_compensations(&self) {
        self.is_fixed.store(true, Ordering::Relaxed);
    }

    /// Starts a saga that runs `steps` in order, followed by a step that is declined. Returns the
    /// XID.
    pub(crate) async fn saga(&self, name: &str, steps: &[&str]) -> Result<String> {
        let mut client = TransactionsClient::connect(self.daemon.url()).await?;
        let begin = BeginRequest {
            name: name.to_owned(),
            timeout_ms: 600_000,
            parent: 0,
            require_proof: false,
        };
        let xid = client.begin(begin).await?.into_inner().xid;
        let plan = |(step, place): (&&str, u32)| SagaStepPlan {
            name: (*step).to_owned(),
            participant: Some(Participant::Callback(format!("{}{step}", self.steps))),
            input: "{}".into(),
            after: Vec::from_iter(place.checked_sub(1)),
            attempt_timeout_ms: 60_000,
            on_trouble: Some(OnTrouble::BackwardAttempts(1)),
        };
        let start = StartSagaRequest {
            xid,
            request: Some(RequestId {
                client: 7,
                sequence: xid,
            }),
            steps: steps.iter().chain(&["card"]).zip(0..).map(plan).collect(),
            commit_when_done: true,
        };
        client.start_saga(start).await?;
        Ok(format!("{xid:016x}"))
    }

    /// Runs a command with `input` on stdin, and returns its exit code, stdout and stderr.
    pub(crate) fn run_with_input(
        &self,
        input: &str,
        args: &[&str],
    ) -> Result<(Option<i32>, String, String)> {
        let mut command = accede(&[&["--coordinator", &self.daemon.url()], args].concat());
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn()?;
        child
            .stdin
            .take()
            .context("piped")?
            .write_all(input.as_bytes())?;
        let output = tokio::task::block_in_place(|| child.wait_with_output())?;
        let (stdout, stderr) = (
            String::from_utf8(output.stdout)?,
            String::from_utf8(output.stderr)?,
        );
        Ok((output.status.code(), stdout, stderr))
    }

    /// Runs a command, and returns its stdout followed by its stderr.
    pub(crate) fn output_of(&self, args: &[&str]) -> Result<String> {
        let (_, stdout, stderr) = self.run_with_input("", args)?;
        Ok(stdout + &stderr)
    }

    pub(crate) fn json(&self, args: &[&str]) -> Result<Value> {
        let (_, stdout, _) = self.run_with_input("", &[&["--json"], args].concat())?;
        Ok(serde_json::from_str(&stdout)?)
    }

    pub(crate) async fn until(&self, status: &str, count: usize) -> Result<()> {
        eventually(&format!("{count} are {status}"), TIMEOUT, async || {
            let list = self.json(&["tx", "list", "--status", status]).ok()?;
            (list["transactions"].as_array()?.len() == count).then_some(())
        })
        .await
    }

    pub(crate) async fn page(&self, path: &str) -> Result<String> {
        let page = reqwest::get(format!("{}/console{path}", self.daemon.url())).await?;
        Ok(page.text().await?)
    }
}

#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}
