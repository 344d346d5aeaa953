//! The JSON form of DTM's messages, used over HTTP. Any field may be missing or null.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{Error, Global, Registration, steps::Urls, wire};

#[derive(Deserialize)]
struct Body {
    gid: Option<String>,
    trans_type: Option<String>,
    steps: Option<Vec<Urls>>,
    payloads: Option<Vec<Option<String>>>,
    custom_data: Option<String>,
    query_prepared: Option<String>,
    rollback_reason: Option<String>,
    req_extra: Option<Texts>,
    branch_headers: Option<Texts>,
    wait_result: Option<bool>,
    concurrent: Option<bool>,
    timeout_to_fail: Option<i64>,
    retry_interval: Option<i64>,
    request_timeout: Option<i64>,
    retry_limit: Option<i64>,
}

type Texts = BTreeMap<String, Option<String>>;

fn texts(given: Option<Texts>) -> BTreeMap<String, String> {
    given
        .into_iter()
        .flatten()
        .filter_map(|(name, text)| Some((name, text?)))
        .collect()
}

fn parse<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(|error| {
        Error::Invalid(format!(
            "{what} cannot be read as DTM's JSON: {:.200}",
            error.to_string()
        ))
    })
}

/// Parses JSON that is embedded in a string field. An empty string yields the default value.
pub(crate) fn parse_embedded<T: DeserializeOwned + Default>(
    field: &str,
    text: &str,
) -> Result<T, Error> {
    if text.is_empty() {
        return Ok(T::default());
    }
    parse(field, text.as_bytes()).map(Option::unwrap_or_default)
}

impl Global {
    /// Parses a request body.
    ///
    /// # Errors
    /// The error describes what is invalid.
    pub fn from_json(bytes: &[u8]) -> Result<Self, Error> {
        let body: Body = parse("the body", bytes)?;
        let wire = wire::Global {
            gid: body.gid.unwrap_or_default(),
            trans_type: body.trans_type.unwrap_or_default(),
            options: Some(wire::global::Options {
                wait_result: body.wait_result.unwrap_or_default(),
                timeout_to_fail: body.timeout_to_fail.unwrap_or_default(),
                retry_interval: body.retry_interval.unwrap_or_default(),
                branch_headers: texts(body.branch_headers),
                request_timeout: body.request_timeout.unwrap_or_default(),
                retry_limit: body.retry_limit.unwrap_or_default(),
            }),
            custom_data: body.custom_data.unwrap_or_default(),
            payloads: body
                .payloads
                .into_iter()
                .flatten()
                .map(|text| text.unwrap_or_default().into())
                .collect(),
            query_prepared: body.query_prepared.unwrap_or_default(),
            steps: String::new(),
            req_extra: texts(body.req_extra),
            rollback_reason: body.rollback_reason.unwrap_or_default(),
        };
        Self::read(
            wire,
            body.steps.unwrap_or_default(),
            body.concurrent.unwrap_or_default(),
        )
    }
}

impl Registration {
    /// Parses a request body.
    ///
    /// # Errors
    /// The error describes what is invalid.
    pub fn from_json(bytes: &[u8]) -> Result<Self, Error> {
        let mut fields = texts(parse("the body", bytes)?);
        let [gid, trans_type, branch_id, data] = ["gid", "trans_type", "branch_id", "data"]
            .map(|name| fields.remove(name).unwrap_or_default());
        Self::from_grpc(wire::Registration {
            gid,
            trans_type,
            branch_id,
            fields,
            payload: data.into(),
        })
    }
}

impl wire::workflow::Transaction {
    /// Creates a summary of a transaction's status and result.
    #[must_use]
    pub fn new(gid: &str, status: &str, rollback_reason: String, result: &[u8]) -> Self {
        Self {
            gid: gid.to_owned(),
            status: status.to_owned(),
            rollback_reason,
            result: BASE64_STANDARD.encode(result),
        }
    }

    /// Converts this to a JSON object.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!({"gid": self.gid, "status": self.status, "rollback_reason": self.rollback_reason, "result": self.result})
    }
}

impl wire::Workflow {
    /// Returns the JSON response body.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let progresses = self.progresses.iter().map(|step| {
            let data = BASE64_STANDARD.encode(&step.bin_data);
            json!({"branch_id": step.branch_id, "op": step.op, "status": step.status, "bin_data": data})
        });
        let transaction = self
            .transaction
            .as_ref()
            .map(wire::workflow::Transaction::to_json);
        json!({"transaction": transaction, "progresses": Value::from_iter(progresses)})
    }
}
