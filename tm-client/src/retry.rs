//! Retries a request until the coordinator responds or the timeout expires.

use std::time::Duration;

use accede_link::session::{Call, SessionError};
use accede_proto::{
    Xid,
    v1::{self, refusal::Code, transaction_event, transaction_request},
};
use tokio::time::{Instant, sleep};

use crate::{
    Error, Outcome, Refusal,
    client::Inner,
    clock,
    limits::{RETRY_PAUSE, RETRY_PAUSE_LONGEST},
    outcome,
};

/// The result of a request about a transaction's outcome.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The coordinator returned the transaction's state.
    Outcome(Outcome),
    /// The coordinator refused the request, and a retry does not help.
    Refused(v1::Refusal),
    /// No usable response arrived in time. Contains the reason why the last attempt failed.
    NoResponse(String),
}

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum RequestError {
    Refused(Box<v1::Refusal>),
    NoResponse(String),
}

impl RequestError {
    pub(crate) fn refusal(&self) -> Option<&v1::Refusal> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            Self::NoResponse(_) => None,
        }
    }

    /// Converts this to the public error. `doing` completes the phrase "cannot …".
    pub(crate) fn into_error(self, doing: String) -> Error {
        match self {
            Self::Refused(refusal) => Error::Refused {
                doing,
                refusal: Refusal::from_wire(*refusal),
            },
            Self::NoResponse(reason) => Error::Unanswered { doing, reason },
        }
    }
}

impl Inner {
    /// Sends and retries an idempotent request that is not about a decision. `read` extracts the
    /// expected response.
    pub(crate) async fn request<T>(
        &self,
        body: transaction_request::Body,
        patience: Duration,
        read: impl Fn(transaction_event::Body) -> Option<T>,
    ) -> Result<T, RequestError> {
        let reply = self.repeat(body, clock::now() + patience, |answer| match answer {
            Ok(event) => Ok(read(event).ok_or_else(|| {
                RequestError::NoResponse("the response does not match the request".to_owned())
            })),
            Err(SessionError::Refused(refusal)) => match retry_hint(&refusal) {
                Some(retry) => Err(retry),
                None => Ok(Err(RequestError::Refused(refusal.into()))),
            },
            Err(error @ (SessionError::Closed | SessionError::TooLarge { .. })) => {
                Ok(Err(RequestError::NoResponse(error.to_string())))
            }
            Err(error) => Err((error.to_string(), Duration::ZERO)),
        });
        reply.await.map_err(RequestError::NoResponse)?
    }

    /// Sends and retries an idempotent request about a transaction. With `wants_decision`, it also
    /// retries while the transaction is undecided.
    pub(crate) async fn ask(
        &self,
        xid: Xid,
        body: transaction_request::Body,
        patience: Duration,
        wants_decision: bool,
    ) -> Reply {
        let asked = self.ask_with_advice(xid, body, patience, wants_decision);
        asked.await.0
    }

    /// Like [`ask`](Self::ask), and also returns whether the coordinator calls the rollback retryable.
    pub(crate) async fn ask_with_advice(
        &self,
        xid: Xid,
        body: transaction_request::Body,
        patience: Duration,
        wants_decision: bool,
    ) -> (Reply, bool) {
        let reply = self.repeat(body, clock::now() + patience, |answer| {
            let is_retryable =
                matches!(&answer, Ok(transaction_event::Body::Outcome(it)) if it.retryable);
            read(xid, answer, wants_decision).map(|reply| (reply, is_retryable))
        });
        let unanswered = |reason| (Reply::NoResponse(reason), false);
        reply.await.unwrap_or_else(unanswered)
    }

    /// Resends a request until `read` accepts a response. On timeout, returns the reason why the
    /// last attempt failed.
    pub(crate) async fn repeat<T>(
        &self,
        body: transaction_request::Body,
        until: Instant,
        read: impl Fn(Result<transaction_event::Body, SessionError>) -> Result<T, RetryHint>,
    ) -> Result<T, String> {
        let mut pause = RETRY_PAUSE;
        loop {
            let left = until.saturating_duration_since(clock::now());
            let call = self.session.call(body.clone(), Call::idempotent(left));
            let (reason, hint) = match read(call.await) {
                Ok(reply) => return Ok(reply),
                Err(retry) => retry,
            };
            let next = pause.max(hint).min(RETRY_PAUSE_LONGEST);
            if closes_before(until, next) {
                return Err(reason);
            }
            sleep(next).await;
            pause = pause.saturating_mul(2);
        }
    }

    pub(crate) async fn ask_outcome(&self, xid: Xid) -> Result<Outcome, Error> {
        let body =
            transaction_request::Body::GetOutcome(v1::GetOutcomeRequest { xid: xid.as_u64() });
        let reason = match self.ask(xid, body, self.timeouts.outcome, false).await {
            Reply::Outcome(outcome) => return Ok(outcome),
            Reply::Refused(refusal) => refusal.message,
            Reply::NoResponse(reason) => reason,
        };
        Err(Error::OutcomeUnavailable { xid, reason })
    }
}

fn closes_before(until: Instant, pause: Duration) -> bool {
    until.saturating_duration_since(clock::now()) <= pause
}

/// The reason for a retry, and the minimum delay before it.
pub(crate) type RetryHint = (String, Duration);

fn read(
    xid: Xid,
    answer: Result<transaction_event::Body, SessionError>,
    wants_decision: bool,
) -> Result<Reply, RetryHint> {
    let refusal = match answer {
        Ok(transaction_event::Body::Outcome(answer)) => {
            return match outcome::from_wire(xid, answer) {
                Ok(Outcome::Active) if wants_decision => {
                    Err(("the coordinator has not decided yet".into(), Duration::ZERO))
                }
                Ok(outcome) => Ok(Reply::Outcome(outcome)),
                Err(problem) => Ok(Reply::NoResponse(problem)),
            };
        }
        Ok(other) => {
            return Ok(Reply::NoResponse(format!(
                "the response is not an outcome: {other:?}"
            )));
        }
        Err(SessionError::Refused(refusal)) => refusal,
        Err(error @ (SessionError::Closed | SessionError::TooLarge { .. })) => {
            return Ok(Reply::NoResponse(error.to_string()));
        }
        Err(error) => return Err((error.to_string(), Duration::ZERO)),
    };
    match refusal.code() {
        Code::NotBegun => Ok(Reply::Outcome(Outcome::NotBegun)),
        Code::Forgotten => Ok(Reply::Outcome(Outcome::Forgotten)),
        _ => match retry_hint(&refusal) {
            Some(retry) => Err(retry),
            None => Ok(Reply::Refused(refusal)),
        },
    }
}

/// Returns a retry hint if the refusal is transient.
pub(crate) fn retry_hint(refusal: &v1::Refusal) -> Option<RetryHint> {
    match refusal.code() {
        Code::Overloaded
        | Code::LimitReached
        | Code::NotLeader
        | Code::ShuttingDown
        | Code::UnknownOutcome => {
            let hint = Duration::from_millis(u64::from(refusal.retry_after_ms));
            Some((refusal.message.clone(), hint))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(code: Code) -> Result<transaction_event::Body, SessionError> {
        Err(SessionError::Refused(v1::Refusal {
            code: code.into(),
            message: "m".into(),
            retry_after_ms: 70,
            ..v1::Refusal::default()
        }))
    }

    #[test]
    fn responses_map_to_a_retry_an_outcome_or_a_refusal() {
        let xid = Xid::from_u64(9).expect("an id");
        let read = |answer| super::read(xid, answer, true);
        for code in [
            Code::Overloaded,
            Code::LimitReached,
            Code::NotLeader,
            Code::ShuttingDown,
            Code::UnknownOutcome,
        ] {
            let retry = read(refused(code)).expect_err("ask again");
            assert_eq!(retry, ("m".into(), Duration::from_millis(70)));
        }
        let unknown = SessionError::Unknown { reason: "r".into() };
        assert!(read(Err(unknown)).is_err(), "ask again");
        assert!(matches!(
            read(refused(Code::NotBegun)),
            Ok(Reply::Outcome(Outcome::NotBegun))
        ));
        assert!(matches!(
            read(refused(Code::Forgotten)),
            Ok(Reply::Outcome(Outcome::Forgotten))
        ));
        assert!(matches!(
            read(refused(Code::Invalid)),
            Ok(Reply::Refused(_))
        ));
        assert!(matches!(
            read(Err(SessionError::Closed)),
            Ok(Reply::NoResponse(_))
        ));
        let odd = transaction_event::Body::BegunThrough(v1::BegunThrough { xid: 1 });
        let Ok(Reply::NoResponse(reason)) = read(Ok(odd)) else {
            panic!("no outcome");
        };
        assert!(reason.contains("not an outcome"), "{reason}");
    }

    #[test]
    fn undecided_response_is_retried_only_if_the_caller_waits_for_a_decision() {
        let xid = Xid::from_u64(9).expect("an id");
        let open = || {
            Ok(transaction_event::Body::Outcome(v1::Outcome {
                xid: 9,
                status: v1::Status::Active.into(),
                ..v1::Outcome::default()
            }))
        };
        assert!(read(xid, open(), true).is_err());
        assert!(matches!(
            read(xid, open(), false),
            Ok(Reply::Outcome(Outcome::Active))
        ));
    }
}
