//! Calls a saga step or an action over HTTP, as a JSON POST.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use accede_core::{Mode, Outcome, Payload, limits as core_limits};
use accede_proto::callback::{self, Verdict};
use bytes::Bytes;
use http::{
    HeaderMap, Request, Response, StatusCode,
    header::{CONTENT_TYPE, DATE, RETRY_AFTER, USER_AGENT},
};
use http_body_util::Full;
use httpdate::parse_http_date;
use hyper_util::{
    client::legacy,
    rt::{TokioExecutor, TokioTimer},
};
use serde::Serialize;
use serde_json::{Value, value::RawValue};
use tokio::time::timeout;
use tower::BoxError;

use super::{
    Call, CallResult,
    call_history::may_be_in_progress,
    pool::{Pool, TooLong, Unanswered},
    problem,
    trust::{Connector, reason},
};
use crate::{clock, limits::REGISTRY_IDLE_PER_HOST};

/// The HTTP client for registries and the trace collector, whose few hosts are configured. It does
/// not follow redirects.
pub(crate) type Client = legacy::Client<Connector, Full<Bytes>>;

pub(crate) fn client(connector: Connector) -> Client {
    legacy::Client::builder(TokioExecutor::new())
        // Disable vectored writes: requests are small, so copying them into one buffer is cheaper.
        .http1_writev(false)
        .pool_timer(TokioTimer::new())
        .pool_max_idle_per_host(REGISTRY_IDLE_PER_HOST)
        .build(connector)
}

pub(super) async fn call(pool: &Pool, call: &Call<'_>) -> CallResult {
    let (key, body) = (call.idempotency_key(), body(call));
    let headers = call.headers(&body);
    let request = Request::post(call.url.as_str())
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, "accede")
        .header(
            "Idempotency-Key",
            if call.strict {
                format!("\"{key}\"")
            } else {
                key
            },
        )
        .header(callback::ATTEMPT, call.order.attempt.0)
        .body(Full::from(body));
    let mut request = match request {
        Ok(request) => request,
        Err(error) => return call.unreachable(&error.to_string()),
    };
    request.headers_mut().extend(headers);
    let answered = async {
        match pool.send(request, core_limits::MAX_STEP_RESULT_BYTES).await {
            Ok(response) => read(call, response),
            Err(Unanswered::Unreachable(error)) => call.unreachable(&reason(&*error)),
            Err(error) => call.no_response(format!(
                "{} did not respond: {}",
                call.shown(),
                reason(&error)
            )),
        }
    };
    match timeout(call.limit, answered).await {
        Ok(call_result) => call_result,
        Err(_) => call.no_response(format!(
            "{} did not respond within {:?}",
            call.shown(),
            call.limit
        )),
    }
}

/// A [`callback::Call`], or an action's confirm in the same format. Its values keep their exact
/// text, because parsing them would round long numbers.
#[derive(Serialize)]
struct Body<'a> {
    xid: String,
    branch: u32,
    step: &'a str,
    attempt: u32,
    direction: &'static str,
    input: Json<'a>,
    results: BTreeMap<&'a str, Json<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<Json<'a>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Json<'a> {
    Exact(&'a RawValue),
    Converted(Value),
}

fn json(bytes: &[u8]) -> Json<'_> {
    serde_json::from_slice(bytes)
        .map_or_else(|_| Json::Converted(callback::json(bytes)), Json::Exact)
}

fn body(call: &Call<'_>) -> Vec<u8> {
    let results = call.step.results.iter();
    let body = Body {
        xid: call.order.xid.to_string(),
        branch: call.order.branch.0,
        step: &call.step.name,
        attempt: if call.strict { 1 } else { call.order.attempt.0 },
        direction: call.direction(),
        input: json(call.input),
        results: results.map(|r| (&*r.step, json(&r.result))).collect(),
        result: if call.runs() {
            None
        } else {
            call.step.result.as_deref().map(json)
        },
    };
    serde_json::to_vec(&body).unwrap_or_default()
}

fn read(call: &Call<'_>, response: Response<Result<Bytes, BoxError>>) -> CallResult {
    let (status, url) = (response.status(), call.shown());
    let requested_delay = retry_after(response.headers());
    let is_handled = response.headers().contains_key(callback::HANDLED);
    let most = core_limits::MAX_STEP_RESULT_BYTES;
    let text = match response.into_body() {
        Ok(text) => Some(text),
        // Ignore a response body that is too large, such as a proxy's error page.
        Err(error) if error.is::<TooLong>() => None,
        Err(error) => {
            return call.no_response(format!("{url} did not respond: {}", reason(&*error)));
        }
    };
    let words = text.as_deref().map(String::from_utf8_lossy);
    let words = words.as_deref().map(str::trim);
    let description = match words {
        None => format!("{url} returned {status} with more than {most} bytes"),
        Some("") => format!("{url} returned {status}"),
        Some(words) => format!("{url} returned {status}: {words}"),
    };
    match Verdict::of_status(status.as_u16()) {
        // A catch-all route or a maintenance page returns a success for any URL.
        Verdict::Done if call.order.mode == Mode::Tcc && !is_handled => {
            let why = "without the header Accede-Handled, so the action's handler has not run; \
                       route this URL to the handler, and let that header through";
            Outcome::Failed(problem(format!("{url} returned {status}, but {why}"))).into()
        }
        Verdict::Done if !call.runs() => Outcome::Finished.into(),
        Verdict::Done => match text {
            None => call.definite_failure(description),
            Some(text) if text.is_empty() || serde_json::from_slice::<Value>(&text).is_ok() => {
                Outcome::Ran(Payload::from(&text[..])).into()
            }
            Some(_) => {
                let why = format!("{url} returned {status} with a body that is not JSON");
                Outcome::Failed(problem(why)).into()
            }
        },
        // Servers that implement `Idempotency-Key` return 409 while the first request is in
        // progress.
        Verdict::CannotBe
            if status == StatusCode::CONFLICT
                && may_be_in_progress(call.unanswered, call.limit) =>
        {
            let why = "an earlier call may still be in progress there, so the call will be retried; \
             return 410 to signal a definite failure";
            call.retry_later(
                with_hint(call, format!("{description}; {why}")),
                requested_delay,
            )
        }
        Verdict::CannotBe => call.definite_failure(match words {
            None | Some("") => description,
            Some(words) => words.to_owned(),
        }),
        Verdict::Later => later(call, status, description, requested_delay),
    }
}

/// Adds a hint about the `saga_callbacks_strict` setting to the description of a failed retry,
/// because some services require the same request body in all attempts.
fn with_hint(call: &Call<'_>, description: String) -> String {
    if call.strict || call.unanswered.is_none() {
        description
    } else {
        format!(
            "{description}; if the service compares the bodies of retries, add it to the \
         saga_callbacks_strict setting"
        )
    }
}

/// Handles an HTTP status after which a retry may succeed.
fn later(
    call: &Call<'_>,
    status: StatusCode,
    description: String,
    requested_delay: Option<u32>,
) -> CallResult {
    let is_unavailable = matches!(
        status,
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
    );
    let call_result = match requested_delay {
        _ if is_unavailable && !call.runs() => call.retry_later(description, requested_delay),
        Some(ms) => Outcome::Later(problem(description), ms).into(),
        None if status == StatusCode::UNPROCESSABLE_ENTITY => {
            Outcome::Failed(problem(with_hint(call, description))).into()
        }
        None => Outcome::Failed(problem(description)).into(),
    };
    CallResult {
        // With 502 and 504, a proxy may already have passed the call on to the service.
        in_progress: is_unavailable && status != StatusCode::SERVICE_UNAVAILABLE,
        ..call_result
    }
}

/// Parses `Retry-After`, which holds seconds or a date, into a delay in milliseconds.
pub(super) fn retry_after(headers: &HeaderMap) -> Option<u32> {
    let requested_delay = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let ms = match requested_delay.parse::<u64>() {
        Ok(seconds) => seconds.saturating_mul(1_000),
        Err(_) => {
            // Measure against the service's own clock if the response has a `Date` header.
            let sent = headers.get(DATE).and_then(|date| date.to_str().ok());
            let sent = sent.and_then(|date| parse_http_date(date).ok());
            let sent = sent.unwrap_or_else(|| UNIX_EPOCH + Duration::from_millis(clock::wall().0));
            let wait = parse_http_date(requested_delay).ok()?.duration_since(sent);
            // A date in the past means no delay.
            wait.map_or(0, clock::millis)
        }
    };
    u32::try_from(ms.min(core_limits::MAX_RETRY_AFTER_MS.into())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_parsed_as_seconds_or_as_a_date() {
        const NOON: &str = "Tue, 15 Nov 1994 12:00:00 GMT";
        for (requested_delay, ms) in [
            ("120", Some(120_000)),
            (" 0 ", Some(0)),
            ("99999999999", Some(600_000)),
            ("Tue, 15 Nov 1994 12:01:30 GMT", Some(90_000)),
            // The two obsolete HTTP date formats are accepted too.
            ("Tuesday, 15-Nov-94 12:01:30 GMT", Some(90_000)),
            ("Tue Nov 15 12:01:30 1994", Some(90_000)),
            ("Tue, 15 Nov 1994 11:00:00 GMT", Some(0)),
            ("Wed, 16 Nov 1994 12:00:00 GMT", Some(600_000)),
            ("soon", None),
            ("-1", None),
            ("", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, requested_delay.parse().expect("a value"));
            headers.insert(DATE, NOON.parse().expect("a value"));
            assert_eq!(retry_after(&headers), ms, "{requested_delay:?}");
        }
        let mut headers = HeaderMap::new();
        assert_eq!(retry_after(&headers), None);
        // Without a `Date` header, the coordinator's clock applies, and the date is long past.
        headers.insert(RETRY_AFTER, NOON.parse().expect("a value"));
        assert_eq!(retry_after(&headers), Some(0));
    }
}
