//! Parses the requests that apply to a whole transaction: prepare, submit and abort.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderName, HeaderValue};
use prost::Message as _;
use serde::Deserialize;

use crate::{
    Error, Kind, Step, Target, digest, json,
    kept::{Branch, Options},
    steps::{self, Orders, Urls},
    wire,
};

/// The `branch_id` that DTM sends when it asks a service whether a prepared message should be sent
/// (a check-back), and when it resumes a workflow.
pub const QUESTION: &str = "00";

/// DTM's default timeouts, in milliseconds.
const TIMEOUT_MS: u64 = 35_000;
const REQUEST_TIMEOUT_MS: u64 = 3_000;
const RESUME_MS: u64 = 10_000;
/// The width of the columns in DTM's barrier table. MySQL would truncate longer names, so two could
/// collide.
const MAX_NAME_CHARACTERS: usize = 128;
const MAX_HEADERS: usize = 256;
/// Headers that apply to a single request and must not be sent to branches. They arrive here from
/// services that forward all the headers of their own caller.
const NOT_FORWARDED_HEADERS: [&str; 10] = [
    "accept-encoding",
    "connection",
    "content-length",
    "expect",
    "grpc-timeout",
    "host",
    "keep-alive",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// The server-wide values for the options that a request leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defaults {
    /// DTM's `RequestTimeout`.
    pub request_timeout: Duration,
    /// DTM's `TimeoutToFail`.
    pub timeout_to_fail: Duration,
    /// DTM's `RetryInterval`. With zero, the coordinator's own backoff sets the delay between
    /// retries.
    pub retry_interval: Duration,
}

impl Default for Defaults {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_millis(REQUEST_TIMEOUT_MS),
            timeout_to_fail: Duration::from_millis(TIMEOUT_MS),
            retry_interval: Duration::ZERO,
        }
    }
}

/// A validated prepare, submit or abort request, with defaults applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Global {
    /// The caller's id for the transaction.
    pub gid: String,
    /// The transaction type.
    pub kind: Kind,
    /// The steps of a saga or a message.
    pub steps: Vec<Step>,
    /// Whether the steps of a message run concurrently.
    pub concurrent: bool,
    /// The callback to call if a prepared message or a workflow gets no further request.
    pub question: Option<Branch>,
    /// The options for calling the transaction's branches.
    pub options: Options,
    /// The timeout after which an undecided transaction rolls back, if any.
    pub timeout_ms: Option<u64>,
    /// Whether the response waits for the transaction to end.
    pub wait_result: bool,
    /// The reason given with an abort.
    pub rollback_reason: String,
    /// For a finished workflow: its result or its error.
    pub ending: Option<Result<Vec<u8>, String>>,
    /// Whether the request itself sets the time after which the transaction is rolled back, a
    /// prepared message is checked back, or a workflow is resumed.
    pub sets_timeout: bool,
}

#[derive(Default, Deserialize)]
struct CustomData {
    concurrent: Option<bool>,
    orders: Option<Orders>,
    delay: Option<i64>,
    name: Option<String>,
    data: Option<String>,
}

impl Global {
    /// Parses a gRPC request.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn from_grpc(wire: wire::Global) -> Result<Self, Error> {
        let urls = json::parse_embedded("steps", &wire.steps)?;
        Self::read(wire, urls, false)
    }

    pub(crate) fn read(
        wire: wire::Global,
        urls: Vec<Urls>,
        concurrent: bool,
    ) -> Result<Self, Error> {
        let (gid, kind, given) = (
            gid(&wire.gid)?,
            wire.trans_type.parse()?,
            wire.options.unwrap_or_default(),
        );
        let custom: CustomData = match kind {
            Kind::Tcc | Kind::Xa => CustomData::default(),
            _ => json::parse_embedded("custom_data", &wire.custom_data)?,
        };
        let (timeout, interval) = (ms(given.timeout_to_fail), ms(given.retry_interval));
        let retry_interval_ms =
            interval.unwrap_or(if kind == Kind::Workflow { RESUME_MS } else { 0 });
        let question = question(kind, wire.query_prepared, &custom)?;
        let orders = (kind == Kind::Saga && custom.concurrent == Some(true))
            .then(|| custom.orders.unwrap_or_default());
        Ok(Self {
            gid,
            kind,
            steps: steps::read(kind, urls, wire.payloads, orders.as_ref())?,
            concurrent,
            question,
            options: Options {
                headers: headers(given.branch_headers)?,
                request_timeout_ms: ms(given.request_timeout).unwrap_or(0),
                retry_interval_ms,
                retry_limit: if kind == Kind::Saga {
                    given.retry_limit.try_into().unwrap_or(0)
                } else {
                    0
                },
                ask_after_ms: if kind == Kind::Workflow {
                    retry_interval_ms
                } else {
                    timeout.unwrap_or(TIMEOUT_MS)
                },
                delay_ms: custom.delay.and_then(ms).unwrap_or(0),
            },
            timeout_ms: match kind {
                Kind::Saga => timeout,
                Kind::Tcc | Kind::Xa => timeout.or(Some(TIMEOUT_MS)),
                Kind::Message | Kind::Workflow => None,
            },
            wait_result: given.wait_result,
            rollback_reason: wire.rollback_reason,
            ending: ending(wire.req_extra)?,
            sets_timeout: if kind == Kind::Workflow {
                interval
            } else {
                timeout
            }
            .is_some(),
        })
    }

    /// Replaces DTM's default timeouts with the server's.
    #[must_use]
    pub fn with_defaults(mut self, defaults: &Defaults) -> Self {
        let [to_fail, interval] =
            [defaults.timeout_to_fail, defaults.retry_interval].map(|time| time.as_millis() as u64);
        match self.kind {
            _ if self.sets_timeout => {}
            Kind::Tcc | Kind::Xa => self.timeout_ms = Some(to_fail),
            Kind::Message => self.options.ask_after_ms = to_fail,
            Kind::Workflow if interval > 0 => {
                (self.options.ask_after_ms, self.options.retry_interval_ms) = (interval, interval);
            }
            Kind::Workflow | Kind::Saga => {}
        }
        self
    }

    /// Returns a digest that is equal for requests with the same steps.
    #[must_use]
    pub fn content(&self) -> u64 {
        digest(self.steps.iter().map(|step| step.branch.encode_to_vec()))
    }
}

impl Options {
    /// Fills in the call options that no request has set.
    #[must_use]
    pub fn with_defaults(self, defaults: &Defaults) -> Self {
        let or = |given, default: Duration| match given {
            0 => default.as_millis() as u64,
            given => given,
        };
        Self {
            request_timeout_ms: or(self.request_timeout_ms, defaults.request_timeout),
            retry_interval_ms: or(self.retry_interval_ms, defaults.retry_interval),
            ..self
        }
    }

    /// Returns the timeout for one call.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(match self.request_timeout_ms {
            0 => REQUEST_TIMEOUT_MS,
            given => given,
        })
    }

    /// Applies the call options that a later request sets, and keeps the rest.
    ///
    /// # Errors
    /// Fails if the two requests together have too many headers.
    pub fn amended_by(mut self, later: &Self) -> Result<Self, Error> {
        let is_replaced = |name: &str| {
            later
                .headers
                .keys()
                .any(|new| new.eq_ignore_ascii_case(name))
        };
        self.headers.retain(|name, _| !is_replaced(name));
        self.headers.extend(later.headers.clone());
        let newest = |kept, later| if later == 0 { kept } else { later };
        Ok(Self {
            headers: headers(self.headers)?,
            request_timeout_ms: newest(self.request_timeout_ms, later.request_timeout_ms),
            retry_interval_ms: newest(self.retry_interval_ms, later.retry_interval_ms),
            ..self
        })
    }
}

/// Returns the gid without the characters that DTM and its SDKs strip.
///
/// # Errors
/// Fails if the barrier cannot store the gid.
pub fn gid(text: &str) -> Result<String, Error> {
    name("gid", text.replace(['\r', '\n', ';'], ""))
}

pub(crate) fn name(field: &str, text: String) -> Result<String, Error> {
    match text.chars().count() {
        1..=MAX_NAME_CHARACTERS if !text.contains(char::is_control) => Ok(text),
        _ => Err(Error::Invalid(format!(
            "{field} must have 1 to {MAX_NAME_CHARACTERS} characters and no control characters"
        ))),
    }
}

fn ms(seconds: i64) -> Option<u64> {
    (seconds > 0).then(|| seconds.unsigned_abs().min(u32::MAX.into()) * 1_000)
}

fn base64(field: &str, text: &str) -> Result<Vec<u8>, Error> {
    BASE64_STANDARD
        .decode(text)
        .map_err(|error| Error::Invalid(format!("{field} is not base64: {error}")))
}

fn headers(mut given: BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Error> {
    given.retain(|name, _| {
        !name.starts_with(':')
            && !NOT_FORWARDED_HEADERS
                .iter()
                .any(|own| name.eq_ignore_ascii_case(own))
    });
    if given.len() > MAX_HEADERS {
        return Err(Error::Invalid(format!(
            "branch_headers has more than {MAX_HEADERS} headers; send fewer"
        )));
    }
    match given.iter().find(|(name, value)| {
        name.parse::<HeaderName>().is_err() || HeaderValue::from_bytes(value.as_bytes()).is_err()
    }) {
        Some((name, _)) => Err(Error::Invalid(format!(
            "'{name:.80}' in branch_headers contains characters that are not valid in a header"
        ))),
        None => Ok(given),
    }
}

fn question(kind: Kind, url: String, custom: &CustomData) -> Result<Option<Branch>, Error> {
    let (op, payload) = match kind {
        Kind::Message if !url.is_empty() => ("msg".to_owned(), Vec::new()),
        Kind::Workflow if custom.name.is_some() => {
            let input = base64(
                "the data of the workflow",
                custom.data.as_deref().unwrap_or_default(),
            )?;
            // Over gRPC, the workflow's input is sent as field 1 of a protobuf message.
            let is_grpc = matches!(Target::of(&url), Ok(Target::Grpc { .. }));
            let op = name(
                "the name of the workflow",
                custom.name.clone().unwrap_or_default(),
            )?;
            (
                op,
                if is_grpc {
                    input.encode_to_vec()
                } else {
                    input
                },
            )
        }
        _ => return Ok(None),
    };
    Ok(Some(Branch {
        id: QUESTION.to_owned(),
        forward: url,
        payload: payload.into(),
        op,
        ..Branch::default()
    }))
}

fn ending(mut extra: BTreeMap<String, String>) -> Result<Option<Result<Vec<u8>, String>>, Error> {
    let mut take = |field: &str| extra.remove(field).unwrap_or_default();
    Ok(match &*take("status") {
        "succeed" => Some(Ok(base64("the result of the workflow", &take("result"))?)),
        "failed" => Some(Err(take("rollback_reason"))),
        _ => None,
    })
}
