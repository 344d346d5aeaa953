//! The request handling that the server middleware of all frameworks shares.

use accede_proto::v1::CallAttempt;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode};
use tonic::Code;

use super::{
    CALL_HEADER, JOINED_HEADER, ROLLBACK_ONLY_HEADER, WRITTEN_HEADER, headers, once,
    refusal::{Refusal, needs_transaction},
};
use crate::context::{
    self, DoomWatch, Local, Scoped, TransactionContext, Violation, doom_transaction,
    part::{Part, Summary, Written},
    rollback, scope, span, sync_scope,
    unmarked::{self, LostRequest},
};

/// What a server does with a request that has no XID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WithoutXid {
    /// Runs it as ordinary work, except on a pool that was told to require a transaction.
    #[default]
    Outside,
    /// Runs it inside [`local`](crate::context::local).
    Local,
    /// Refuses it if it may write.
    Refuse,
}

/// How a handler has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// With a success.
    Success,
    /// With a redirect that clients follow with a GET, as to a login page.
    Redirect,
    /// With an error that the caller may accept, such as 404.
    Refusal,
    /// With an error after which clients and gateways repeat a request.
    Failure,
}

impl Ending {
    /// Classifies an HTTP status.
    #[must_use]
    pub fn of_status(status: u16) -> Self {
        match status {
            408 | 429 | 500.. => Self::Failure,
            400.. => Self::Refusal,
            301..=303 => Self::Redirect,
            _ => Self::Success,
        }
    }

    pub(super) fn of_response(status: StatusCode, code: Option<Code>) -> Self {
        match code {
            None | Some(Code::Ok) => Self::of_status(status.as_u16()),
            Some(
                Code::Unknown
                | Code::Internal
                | Code::Unavailable
                | Code::DataLoss
                | Code::DeadlineExceeded
                | Code::Unimplemented
                | Code::Cancelled
                | Code::ResourceExhausted,
            ) => Self::Failure,
            Some(_) => Self::Refusal,
        }
    }
}

/// What the middleware must do with the handler's response.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The error that replaces a success.
    pub refusal: Option<Refusal>,
    /// The status must become 424 or `ABORTED`, which nothing repeats.
    pub is_final: bool,
    /// The headers to add.
    pub headers: Vec<(&'static str, String)>,
}

/// A request whose transaction headers were accepted. Dropping it without a
/// [verdict](Self::conclude) counts as a failure of the request.
#[derive(Debug)]
pub struct Admitted {
    /// The context in which the handler and its response body run.
    pub context: Option<TransactionContext>,
    joined: Option<Joined>,
    lost: Option<Lost>,
}

/// A request of a transaction that its caller has not named.
#[derive(Debug)]
struct Lost {
    /// Gets the reports of its refused writes.
    part: Part,
    _if_it_may_write: Option<LostRequest>,
}

#[derive(Debug)]
struct Joined {
    part: Part,
    /// The context of an outer layer of the same request, which gets none of the reports.
    enclosing: Option<TransactionContext>,
    watch: DoomWatch,
    /// The request's method and path.
    name: String,
    call_id: Option<String>,
    may_write: bool,
    /// Present if the request needs the coordinator's permission.
    attempt: Option<CallAttempt>,
    /// The same for a GET, which needs it only once it has written.
    deferred_attempt: Option<CallAttempt>,
}

/// Resolves to whether the handler may run. If not, [`Admitted::conclude`] gives the refusal for a success.
pub type Permission = BoxFuture<'static, bool>;

impl Admitted {
    /// Reads a request's transaction. Any [`Doubt`](super::Doubt) about it must be settled first.
    ///
    /// # Errors
    /// The response to send instead of calling the handler.
    pub fn read(
        (method, path): (&Method, &str),
        headers: &HeaderMap,
        without_xid: WithoutXid,
    ) -> Result<Self, Refusal> {
        unmarked::note_request();
        let is_strict = without_xid == WithoutXid::Refuse;
        let context = match headers::parse(headers) {
            Ok(None) if is_strict && needs_transaction(method, headers) => Err(Refusal::Outside),
            context => context.map_err(Refusal::from),
        };
        let context =
            context.inspect_err(|refusal| tracing::warn!(%refusal, "refused a request"))?;
        let Some(context) = context else {
            return Ok(Self::without_xid(method, headers, without_xid));
        };
        let (name, call_id) = (format!("{method} {path}"), headers::read_call(headers)?);
        let enclosing = context::joinable().filter(|outer| outer.xid() == context.xid());
        let may_write = needs_transaction(method, headers);
        let mut attempt = call_id
            .clone()
            // An outer layer asks for itself.
            .filter(|_| enclosing.is_none())
            .map(|call| CallAttempt {
                xid: context.xid().as_u64(),
                call,
                target: name.clone(),
                attempt: rand::random(),
            });
        let part = Part::open(context);
        Ok(Self {
            context: Some(part.context()),
            joined: Some(Joined {
                part,
                enclosing,
                watch: DoomWatch::new(context.xid()),
                name,
                call_id,
                may_write,
                deferred_attempt: attempt.take_if(|_| !may_write),
                attempt,
            }),
            lost: None,
        })
    }

    fn without_xid(method: &Method, headers: &HeaderMap, without_xid: WithoutXid) -> Self {
        let lost = headers::has_lost_context(headers).then(|| Lost {
            part: Part::open(TransactionContext::outside(None, Local::Lost)),
            _if_it_may_write: needs_transaction(method, headers).then(LostRequest::begin),
        });
        let context = match (&lost, without_xid) {
            (Some(lost), _) => lost.part.context(),
            (None, WithoutXid::Outside) => TransactionContext::of_ordinary_work(Local::Implied),
            (None, WithoutXid::Local) => TransactionContext::of_ordinary_work(Local::Chosen),
            (None, WithoutXid::Refuse) => TransactionContext::outside(None, Local::No),
        };
        Self {
            context: Some(context.for_page(!needs_transaction(method, headers))),
            joined: None,
            lost,
        }
    }

    /// Returns what the middleware must await before it polls the handler, if the request has a call id.
    #[must_use]
    pub fn permission(&self) -> Option<Permission> {
        let joined = self.joined.as_ref()?;
        Some(joined.ask(joined.attempt.clone()?))
    }

    /// Returns the same for a GET, once, as soon as that has written. The middleware polls it beside
    /// the handler, so that a repeat is noticed while the handler still runs, and holds back the
    /// response until it has resolved.
    #[must_use]
    pub fn deferred_permission(&mut self) -> Option<Permission> {
        let joined = self.joined.as_mut()?;
        let attempt =
            (joined.deferred_attempt).take_if(|_| joined.part.written() == Written::Yes)?;
        Some(joined.ask(attempt))
    }

    /// Returns what must replace the request's [`CALL_HEADER`]. A request that the handler passes on
    /// is then a call of its own, whose repeats still share an id.
    #[must_use]
    pub fn onward_call_id(&self) -> Option<String> {
        let id = self.joined.as_ref()?.call_id.as_ref()?;
        Some(headers::onward_call(id))
    }

    /// Takes the headers of the handler's response, which may be those of a service to which it has
    /// passed the request on.
    pub fn note_passed_on(&self, response: &HeaderMap) {
        let has_written = headers::has_value(response, WRITTEN_HEADER, "1");
        let is_onward = |id: String| headers::has_value(response, CALL_HEADER, &id);
        if has_written && self.onward_call_id().is_some_and(is_onward) {
            self.context
                .inspect(|context| context.note_written(Written::Yes));
        }
    }

    /// Calls the handler in the transaction.
    pub fn call<F: Future>(&self, handler: impl FnOnce() -> F) -> Scoped<F> {
        // Inner layers may read the context and open spans before they return a future.
        let context = self.context;
        span(context).in_scope(|| sync_scope(context, || scope(context, handler())))
    }

    /// Ends the request's part in its transaction.
    pub fn conclude(&mut self, ending: Ending) -> Verdict {
        if let Some(reason) = self
            .lost
            .take()
            .and_then(|lost| lost.part.close().lost_xid())
        {
            tracing::warn!(
                reason,
                "a request without its XID tells its caller to roll back"
            );
            return Verdict {
                headers: vec![(ROLLBACK_ONLY_HEADER, "1".to_owned())],
                ..Verdict::default()
            };
        }
        let Some(joined) = self.joined.take() else {
            return Verdict::default();
        };
        let (xid, summary) = (joined.part.context().xid(), joined.close());
        let is_final = joined.roll_back_if_written(&summary, ending) && ending == Ending::Failure;
        let reason = joined
            .watch
            .reason()
            .or_else(|| summary.refusal().map(Into::into))
            .or_else(|| joined.idle_redirect(&summary, ending).map(Into::into));
        let looks_successful = matches!(ending, Ending::Success | Ending::Redirect);

        let mut headers = vec![(JOINED_HEADER, xid.to_string())];
        headers.extend(joined.call_id.map(|id| (CALL_HEADER, id)));
        if reason.is_some() {
            headers.push((ROLLBACK_ONLY_HEADER, "1".to_owned()));
        }
        if summary.has_conflict() && (reason.is_some() || !looks_successful) {
            headers.push((headers::CONFLICT_HEADER, "1".to_owned()));
        }
        if summary.is_retryable() {
            headers.push((headers::RETRYABLE_HEADER, "1".to_owned()));
        }
        if summary.written != Written::Maybe {
            let written = u8::from(summary.written == Written::Yes);
            headers.push((WRITTEN_HEADER, written.to_string()));
        }
        let refusal = reason.filter(|_| looks_successful);
        if let Some(reason) = refusal.as_deref() {
            // The response may keep the handler's body, and then lacks the reason.
            tracing::warn!(%xid, reason, "replaced a successful response");
        }
        Verdict {
            refusal: refusal.map(|reason| Refusal::Doomed { xid, reason }),
            is_final,
            headers,
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        if let Some(joined) = self.joined.take() {
            joined.roll_back_if_written(&joined.close(), Ending::Failure);
        }
    }
}

impl Joined {
    fn ask(&self, attempt: CallAttempt) -> Permission {
        let context = self.part.context();
        Box::pin(async move {
            let refuse = |reason: &String| {
                // An earlier attempt may have written.
                context.note_written(Written::Maybe);
                doom_transaction(context.xid(), format_args!("{reason}"));
            };
            once::start(&attempt).await.inspect_err(refuse).is_ok()
        })
    }

    /// The caller would take the page to which it is redirected for the success of its call.
    fn idle_redirect(&self, summary: &Summary, ending: Ending) -> Option<String> {
        let is_idle = self.may_write && summary.written == Written::No;
        (is_idle && ending == Ending::Redirect).then(|| {
            let what = format!("{} was redirected before it had done anything", self.name);
            Violation::IdleRedirect.reason(&what)
        })
    }

    fn close(&self) -> Summary {
        let summary = self.part.close();
        self.enclosing
            .inspect(|outer| outer.note_written(summary.written));
        let has_no_effect = summary.is_clean() && self.watch.reason().is_none();
        if let Some(attempt) = self.attempt.as_ref().filter(|_| has_no_effect) {
            once::release(attempt.clone());
        }
        summary
    }

    /// A client or a gateway that repeats a failed request hides the failure from the caller, so the
    /// coordinator must hear of it from here.
    fn roll_back_if_written(&self, summary: &Summary, ending: Ending) -> bool {
        let (violation, how) = match (ending, summary.written) {
            (Ending::Failure, Written::Yes) => {
                (Violation::ErrorAfterWrite, "wrote, and then failed")
            }
            (Ending::Failure, Written::Maybe) => (
                Violation::ErrorAfterWrite,
                "may have written, and then failed",
            ),
            (Ending::Refusal, Written::Yes) => (
                Violation::RefusalAfterWrite,
                "wrote, and then refused the request",
            ),
            _ => return false,
        };
        let xid = self.part.context().xid();
        rollback::start(xid, violation.reason(&format!("{} {how}", self.name)));
        true
    }
}
