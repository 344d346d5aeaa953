//! A fixture with a daemon and a service whose responses are determined by the request path.

use std::sync::{Arc, Mutex};

use anyhow::{Result, ensure};
use axum::{
    Router,
    http::{HeaderMap, Method, StatusCode, Uri},
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::fixture::Fixture;

#[derive(Clone, Debug)]
pub(super) struct Call {
    /// The call's method, path and query, followed by its body.
    pub(super) line: String,
    pub(super) headers: HeaderMap,
}

pub(super) struct Branches {
    pub(super) fixture: Fixture,
    calls: Arc<Mutex<Vec<Call>>>,
}

/// The status for a call to `path` after `earlier` identical calls. `/409/500/x` responds to its
/// first call with 409, to its second with 500, and to all others with 200. The body is the path.
fn status(path: &str, earlier: usize) -> StatusCode {
    let word = path.split('/').nth(earlier + 1);
    word.and_then(|word| word.parse().ok())
        .unwrap_or(StatusCode::OK)
}

impl Branches {
    pub(super) async fn new() -> Result<Self> {
        let (fixture, calls) = (Fixture::new().await?, Arc::<Mutex<Vec<Call>>>::default());
        let (listener, known) = (
            TcpListener::bind(&fixture.service).await?,
            Arc::clone(&calls),
        );
        let answer = async move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
            let (line, mut known) = (
                format!("{method} {uri} {body}").trim().to_owned(),
                known.lock().unwrap(),
            );
            let earlier = known.iter().filter(|call| call.line == line).count();
            known.push(Call { line, headers });
            (status(uri.path(), earlier), uri.path().to_owned())
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
        Ok(Self { fixture, calls })
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.fixture.service)
    }

    /// Builds a request with a step for each of these paths. Every step has the compensation
    /// `/undo`.
    pub(super) fn global(&self, kind: &str, gid: &str, paths: &[&str], more: &Value) -> Value {
        let steps = paths
            .iter()
            .map(|path| json!({"action": self.url(path), "compensate": self.url("undo")}));
        let mut body = json!({"gid": gid, "trans_type": kind, "steps": Value::from_iter(steps)});
        body.as_object_mut()
            .unwrap()
            .extend(more.as_object().cloned().unwrap_or_default());
        body
    }

    pub(super) fn request(&self, method: Method, verb: &str) -> reqwest::RequestBuilder {
        reqwest::Client::new().request(
            method,
            format!("http://{}/api/dtmsvr/{verb}", self.fixture.dtm[0]),
        )
    }

    pub(super) async fn get(&self, verb: &str) -> Result<Value> {
        Ok(self.request(Method::GET, verb).send().await?.json().await?)
    }

    /// Posts a request, and checks that the response has this status and contains these words.
    pub(super) async fn post(
        &self,
        verb: &str,
        body: &Value,
        status: u16,
        words: &str,
    ) -> Result<()> {
        let answer = self.request(Method::POST, verb).json(body).send().await?;
        let (found, text) = (answer.status(), answer.text().await?);
        ensure!(
            found == status && text.contains(words),
            "{verb} {:.300}: {found} {text}",
            body.to_string()
        );
        Ok(())
    }

    pub(super) async fn ok(&self, verb: &str, body: &Value) -> Result<()> {
        self.post(verb, body, 200, "SUCCESS").await
    }

    /// Waits until `accede tx why` prints these words. Returns the calls so far, and clears them.
    pub(super) async fn calls(&self, gid: &str, words: &str) -> Result<Vec<Call>> {
        self.fixture.until(&format!("dtm:{gid}"), words).await?;
        Ok(std::mem::take(&mut self.calls.lock().unwrap()))
    }

    /// Like [`Self::calls`], waits until `accede tx why` prints these words and returns the
    /// service's calls, but formats each as `path#branch_id`.
    pub(super) async fn paths(&self, gid: &str, words: &str) -> Result<String> {
        let short = |call: &Call| {
            let path = call.line.split([' ', '?']).nth(1).unwrap();
            let id = call
                .line
                .split("branch_id=")
                .nth(1)
                .unwrap()
                .split('&')
                .next()
                .unwrap();
            format!("{path}#{id}")
        };
        Ok(Vec::from_iter(self.calls(gid, words).await?.iter().map(short)).join(" "))
    }
}
