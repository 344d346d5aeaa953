//! Reports each run of a handler to the runner, which decides how it ends.

use std::collections::BTreeMap;

use accede_rm_agent::tcc::HandlerError;
use accede_tm_client::Xid;
use reqwest::StatusCode;
use serde::Serialize;
use serde_json::Value;

#[derive(Default, Serialize)]
pub(crate) struct Event {
    handler: &'static str,
    key: String,
    input: Value,
    pub(crate) result: Option<String>,
    pub(crate) results: BTreeMap<String, String>,
}

impl Event {
    pub(crate) fn new(handler: &'static str) -> Self {
        Self {
            handler,
            ..Self::default()
        }
    }

    pub(crate) fn of_branch(handler: &'static str, xid: Xid, branch: u32, input: Value) -> Self {
        Self {
            key: format!("{xid}-{branch}"),
            input,
            ..Self::new(handler)
        }
    }
}

#[derive(Clone)]
pub(crate) struct Provider {
    url: String,
    http: reqwest::Client,
}

impl Provider {
    pub(crate) fn new(url: String) -> Self {
        let http = reqwest::Client::new();
        Self { url, http }
    }

    pub(crate) async fn report(&self, event: Event) -> Result<String, HandlerError> {
        let response = self.http.post(&self.url).json(&event).send().await?;
        if response.status() == StatusCode::GONE {
            return Err(HandlerError::definite("the provider has refused"));
        }
        Ok(response.error_for_status()?.json().await?)
    }
}
