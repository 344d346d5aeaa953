//! A client of DTM, and the service of its branches.

use anyhow::ensure;
use axum::Router;
use reqwest::{Url, header::CONTENT_TYPE};
use tokio::net::TcpListener;

use super::Workload;

pub(super) const BRANCHES: &str = "127.0.0.1:18081";

/// Answers every call with a success, until this process ends.
pub(super) async fn serve_branches() -> anyhow::Result<()> {
    let (listener, routes) = (
        TcpListener::bind(BRANCHES).await?,
        Router::new().fallback(async |_: String| "{}"),
    );
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(())
}

pub(super) struct Client {
    workload: Workload,
    http: reqwest::Client,
    /// Of prepare, registerBranch and submit.
    urls: [Url; 3],
}

impl Client {
    pub(super) fn new(workload: Workload, port: u16) -> anyhow::Result<Self> {
        let url = |verb| Url::parse(&format!("http://127.0.0.1:{port}/api/dtmsvr/{verb}"));
        let urls = [url("prepare")?, url("registerBranch")?, url("submit")?];
        Ok(Self {
            workload,
            http: reqwest::Client::builder().no_proxy().build()?,
            urls,
        })
    }

    /// The requests are put together as text, which leaves more of the cores to the server.
    pub(super) async fn transaction(&self) -> anyhow::Result<()> {
        let (gid, [prepare, register, submit]) = (rand::random::<u128>(), &self.urls);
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
            return self.post(submit, body("saga", &steps)).await;
        }
        self.post(prepare, body("tcc", waits)).await?;
        for id in ["01", "02"] {
            let branch =
                format!(r#""branch_id":"{id}","data":{data},"confirm":{url},"cancel":{url}"#);
            self.post(register, body("tcc", &branch)).await?;
        }
        self.post(submit, body("tcc", waits)).await
    }

    async fn post(&self, url: &Url, body: String) -> anyhow::Result<()> {
        let request = self
            .http
            .post(url.clone())
            .header(CONTENT_TYPE, "application/json");
        let answer = request.body(body).send().await?.text().await?;
        ensure!(answer.contains("SUCCESS"), "{url} has failed: {answer}");
        Ok(())
    }
}
