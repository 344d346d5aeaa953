//! A DTM client and the service that runs its branches.

use anyhow::ensure;
use tokio::net::TcpListener;

use super::Workload;
use crate::plain_http;

pub(super) const BRANCHES: &str = "127.0.0.1:18081";

/// Starts a service that responds to every branch call with success, until this process exits.
pub(super) async fn serve_branches() -> anyhow::Result<()> {
    tokio::spawn(plain_http::serve(TcpListener::bind(BRANCHES).await?));
    Ok(())
}

pub(super) struct Client {
    workload: Workload,
    http: plain_http::Client,
}

impl Client {
    pub(super) fn new(workload: Workload, port: u16) -> Self {
        Self {
            workload,
            http: plain_http::Client::new(([127, 0, 0, 1], port).into()),
        }
    }

    /// Runs one transaction. Requests are formatted as plain strings, which leaves more CPU time to
    /// the server.
    pub(super) async fn transaction(&self) -> anyhow::Result<()> {
        let gid = rand::random::<u128>();
        let (url, data) = (
            format!(r#""http://{BRANCHES}/stock""#),
            r#""{\"amount\":30}""#,
        );
        let body =
            |kind, rest: &str| format!(r#"{{"gid":"{gid:032x}","trans_type":"{kind}",{rest}}}"#);
        let waits = r#""wait_result":true"#;
        if self.workload == Workload::DtmSaga {
            let step = format!(r#"{{"action":{url},"compensate":{url}}}"#);
            let steps = format!(r#"{waits},"steps":[{step},{step}],"payloads":[{data},{data}]"#);
            return self.post("submit", body("saga", &steps)).await;
        }
        self.post("prepare", body("tcc", waits)).await?;
        for id in ["01", "02"] {
            let branch =
                format!(r#""branch_id":"{id}","data":{data},"confirm":{url},"cancel":{url}"#);
            self.post("registerBranch", body("tcc", &branch)).await?;
        }
        self.post("submit", body("tcc", waits)).await
    }

    async fn post(&self, verb: &str, body: String) -> anyhow::Result<()> {
        let answer = self
            .http
            .post(&format!("/api/dtmsvr/{verb}"), &body)
            .await?;
        ensure!(answer.contains("SUCCESS"), "{verb} failed: {answer}");
        Ok(())
    }
}
