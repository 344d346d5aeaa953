//! Judges a call to another service, for all clients.

use std::fmt::Display;

use http::{HeaderMap, Method, StatusCode};

use super::{
    CALL_HEADER, JOINED_HEADER, ROLLBACK_ONLY_HEADER, WRITTEN_HEADER,
    headers::{self, has_value},
    lost,
    refusal::needs_transaction,
};
use crate::context::{
    TransactionContext, Violation, attempt, doom_transaction, joinable, may_be_lost,
    of_lost_request,
    part::{Work, Written},
};

/// How a client treats the error that a call has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnError {
    /// It rolls the transaction back.
    Doom,
    /// It is a normal response.
    Allow,
}

/// A call inside a transaction. Dropping it without a response is a violation, because nobody knows
/// how much of its work the other service has done.
///
/// A request whose caller has lost its XID follows its calls too, but only to pass on their
/// rollback-only mark.
#[derive(Debug)]
pub(super) struct Call {
    context: TransactionContext,
    /// The request's method and path.
    name: String,
    may_write: bool,
    id: Option<String>,
    work: Work,
}

impl Call {
    /// Adds the transaction's headers to a request. Returns `None` if no transaction depends on its
    /// response.
    ///
    /// # Errors
    /// The reason not to send it, if it is too late for its transaction.
    pub(super) fn begin(
        method: &Method,
        path: &str,
        headers: &mut HeaderMap,
    ) -> Result<Option<Self>, String> {
        let (name, may_write) = (
            format!("{method} {path}"),
            needs_transaction(method, headers),
        );
        let Some(context) = joinable() else {
            if may_be_lost() {
                headers::write_lost_context(headers);
                if may_write {
                    lost::warn(&name);
                }
            }
            attempt::note(|attempt| attempt.has_effect |= may_write);
            return Ok(of_lost_request().map(|context| Self {
                work: context.begin_harmless_work(""),
                context,
                name,
                may_write: false,
                id: None,
            }));
        };
        headers::write_context(headers, context);
        headers::write_call(headers);
        let what = format!("the call {name}");
        let work = if may_write {
            context.begin_work(what)?
        } else {
            context.begin_harmless_work(what)
        };
        Ok(Some(Self {
            context,
            name,
            may_write,
            id: headers::read_call(headers).unwrap_or_default(),
            work: work.must_end(Violation::FailedCall),
        }))
    }

    /// Notes that the response comes from a redirect's target, and so says nothing about the writes
    /// of the first request.
    #[cfg(feature = "reqwest")]
    pub(super) fn note_redirect(&self) {
        if self.may_write {
            self.context.note_written(Written::Yes);
        }
    }

    /// Ends a call that got no response. The error's text may have the URL's credentials, so it is
    /// left out.
    pub(super) fn fail(self) {
        if self.may_write {
            self.context.note_written(Written::Maybe);
        }
        self.work.fail("got no response");
    }

    /// Ends a call with its HTTP response.
    pub(super) fn end_with_status(self, status: StatusCode, on_error: OnError, marks: &HeaderMap) {
        if matches!(status.as_u16(), 307 | 308) {
            // These ask for the same request elsewhere, so nothing was done.
            return self.work.end();
        }
        let has_failed = status.is_client_error() || status.is_server_error();
        match headers::grpc_code(marks).filter(|code| *code != tonic::Code::Ok) {
            Some(code) if !has_failed => {
                self.end(Some((format!("{code:?}"), OnError::Doom)), marks)
            }
            _ => self.end(has_failed.then_some((status, on_error)), marks),
        }
    }

    /// Ends a call with its error, if any, and the headers or trailers of its response.
    pub(super) fn end(self, error: Option<(impl Display, OnError)>, marks: &HeaderMap) {
        let Self { context, name, .. } = &self;
        if !context.is_inside() {
            if marks.contains_key(ROLLBACK_ONLY_HEADER) {
                let what = format!("a write of the call {name} was refused");
                context.note_violation(Violation::LostXid, what);
            }
            return;
        }
        let has_written = has_value(marks, WRITTEN_HEADER, "1");
        context.note_written(match error {
            _ if has_written => Written::Yes,
            _ if !self.may_write || has_value(marks, WRITTEN_HEADER, "0") => Written::No,
            None => Written::Yes,
            Some(_) => Written::Maybe,
        });
        if marks.contains_key(headers::RETRYABLE_HEADER) {
            context.note_retryable_call();
        }
        let Some((status, on_error)) = error else {
            let is_confirmed = has_value(marks, JOINED_HEADER, &context.xid().to_string())
                && (self.id.as_ref()).is_none_or(|id| has_value(marks, CALL_HEADER, id));
            if self.may_write && !is_confirmed {
                let what = format!("the call {name} succeeded without confirming the transaction");
                context.note_violation(Violation::UnconfirmedCall, what);
            }
            return self.work.end();
        };
        if marks.contains_key(headers::CONFLICT_HEADER) {
            context.note_violation(
                Violation::UnretriedConflict,
                format!("{name} met a conflict"),
            );
        }
        let is_allowed = on_error == OnError::Allow && !marks.contains_key(ROLLBACK_ONLY_HEADER);
        if !is_allowed {
            doom_transaction(context.xid(), format_args!("{name} returned {status}"));
        } else if has_written {
            let what = format!("{name} wrote, and then returned {status}");
            context.note_violation(Violation::RefusalAfterWrite, what);
        }
        self.work.end();
    }
}
