//! Calls the URLs of services that have no agent, for saga steps, actions and messages.
//!
//! Each call executes an order, and its outcome is logged like an agent's response. A crash loses
//! nothing here, because the next leader's state records which calls are still due.

mod action;
mod allowed;
mod call_history;
mod check_back;
pub(crate) mod grpc;
pub(crate) mod http;
mod limiter;
mod message;
mod pool;
pub(crate) mod raw_grpc;
mod share;
pub(crate) mod trust;

use std::{collections::HashMap, sync::Arc, time::Duration};

use ::http::{HeaderMap, HeaderName};
use accede_core::{
    Action, Attempt, BranchId, Command, Effect, Epoch, FinishBranch, Mode, Order, Outcome, Problem,
    StepOrder, Xid,
};
use accede_proto::{TRACEPARENT, TraceContext, callback};
use parking_lot::Mutex;
use tokio::{
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};
use tonic::transport::Channel;
use url::Url;

pub(crate) use self::{
    allowed::{Allowed, is_below, is_loopback},
    trust::Trust,
};
use self::{
    call_history::CallHistory,
    pool::Pool,
    share::{Share, Slot},
};
use crate::{
    access::Access,
    context::ServerContext,
    limits::{CALLBACKS_PER_HOST, TELL_AGAIN, URL_DELIVERY},
    net::descriptors::SHARES,
    wire::{convert, submit_error::SubmitError},
};

type Key = (Xid, BranchId);

/// Makes the callbacks and deliveries, and tracks those in progress.
pub(crate) struct Callbacks {
    pub(crate) allowed: Allowed,
    trust: Trust,
    pub(crate) http: Pool,
    /// Limits the concurrent calls, by host.
    calls: Share,
    /// Limits the concurrent deliveries, by subscription. They have their own limit, because a
    /// backlog must not delay phase two.
    deliveries: Share,
    /// The calls in progress, one for each open order for a saga step or a message delivery. The
    /// state machine's limits bound their number.
    open: Mutex<HashMap<Key, Open>>,
    /// Cached gRPC channels. The map is cleared when full, because instances in an allowed network
    /// come and go.
    channels: Mutex<HashMap<Url, Channel>>,
    call_history: CallHistory,
    subscriptions: limiter::Limiters,
    pub(crate) access: Arc<Access>,
}

struct Open {
    attempt: Attempt,
    epoch: Epoch,
    host: String,
    task: AbortHandle,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// One call to a saga step or an action.
struct Call<'a> {
    order: &'a Order,
    step: &'a StepOrder,
    input: &'a [u8],
    url: Url,
    limit: Duration,
    /// Whether the service strictly enforces `Idempotency-Key` semantics: the same body in all
    /// attempts, and the key as a quoted string.
    strict: bool,
    /// When the last unanswered call before this one began.
    unanswered: Option<Instant>,
    span: Option<TraceContext>,
    access: &'a Access,
}

/// The result of a call.
struct CallResult {
    outcome: Outcome,
    /// Whether the service may still be processing the call.
    in_progress: bool,
    /// The delay that the service requested, if `outcome` cannot express it.
    pause: Option<Duration>,
}

impl From<Outcome> for CallResult {
    /// The result of a call that the service is certainly no longer processing.
    fn from(outcome: Outcome) -> Self {
        Self {
            outcome,
            in_progress: false,
            pause: None,
        }
    }
}

impl Call<'_> {
    fn runs(&self) -> bool {
        self.order.action == Action::Run
    }

    fn direction(&self) -> &'static str {
        match self.order.action {
            Action::Run => "run",
            Action::Commit => "confirm",
            _ => "compensate",
        }
    }

    /// Returns the call's idempotency key, which all attempts in one direction share.
    fn idempotency_key(&self) -> String {
        callback::idempotency_key(self.order.xid, self.order.branch.0, self.direction())
    }

    /// The URL as operators see it.
    fn shown(&self) -> &str {
        callback::shown(self.url.as_str())
    }

    /// The headers of the call: the trace context, the signatures of `body`, and the service's
    /// fixed headers.
    fn headers(&self, body: &[u8]) -> HeaderMap {
        let trace = self.span.and_then(|span| span.to_string().parse().ok());
        let trace = trace.map(|value| (HeaderName::from_static(TRACEPARENT), value));
        let mut headers = trace.into_iter().collect();
        self.access
            .services()
            .sign(&self.url, &self.idempotency_key(), body, &mut headers);
        headers
    }

    /// A failure that no retry can fix. A step is refused, and a compensation becomes stuck.
    fn definite_failure(&self, why: String) -> CallResult {
        let outcome = if self.runs() {
            Outcome::Refused(problem(why))
        } else {
            Outcome::Stuck(problem(why))
        };
        outcome.into()
    }

    /// The result when no connection to the service could be made.
    fn unreachable(&self, why: &str) -> CallResult {
        self.outage(format!("{} cannot be reached: {why}", self.shown()))
            .into()
    }

    /// The result when no response arrived, so the service may still be processing the call.
    fn no_response(&self, why: String) -> CallResult {
        CallResult {
            in_progress: true,
            ..self.outage(why).into()
        }
    }

    /// Builds a result that requests a retry without using up an attempt. Only compensations honor
    /// the service's delay, `pause_ms`, because a step's attempt would time out in the meantime.
    fn retry_later(&self, why: String, pause_ms: Option<u32>) -> CallResult {
        let pause = pause_ms.filter(|_| !self.runs());
        CallResult {
            pause: pause.map(|ms| Duration::from_millis(ms.into())),
            ..Outcome::Unavailable(problem(why)).into()
        }
    }

    /// The outcome when the service is down. A step uses up an attempt, but a compensation is
    /// retried indefinitely.
    fn outage(&self, why: String) -> Outcome {
        if self.runs() {
            Outcome::Failed(problem(why))
        } else {
            Outcome::Unavailable(problem(why))
        }
    }
}

/// The scheme, host and port of a URL.
fn origin(url: &Url) -> String {
    let (scheme, host) = (url.scheme(), url.host_str().unwrap_or_default());
    let port = url.port_or_known_default().unwrap_or_default();
    format!("{scheme}://{host}:{port}")
}

pub(crate) fn problem(reason: String) -> Problem {
    convert::saga::problem(reason)
}

impl Callbacks {
    pub(crate) fn new(allowed: Allowed, trust: Trust, access: Arc<Access>) -> Self {
        Self {
            allowed,
            http: Pool::new(trust.http(), SHARES.idle_http),
            trust,
            calls: Share::new(SHARES.callbacks, CALLBACKS_PER_HOST),
            deliveries: Share::new(SHARES.deliveries, SHARES.deliveries),
            open: Mutex::default(),
            channels: Mutex::default(),
            call_history: CallHistory::default(),
            subscriptions: limiter::Limiters::default(),
            access,
        }
    }

    /// Checks that the allowlist permits this URL for a saga step or a subscription.
    pub(crate) fn check(&self, url: &str) -> Result<(), String> {
        self.allowed.check(url).map(drop)
    }

    /// Starts the call for an order, replacing any earlier order for the same branch.
    pub(crate) fn open(&self, context: &Arc<ServerContext>, order: Order) {
        let url = match order.mode {
            Mode::Message => self.url_of(context, &order),
            _ => self.allowed.check(&order.resource),
        };
        let host = url.as_ref().map(origin).unwrap_or_default();
        self.start(context, order, host, |context, order| async move {
            match order.mode {
                Mode::Message => context.callbacks.deliver(&context, &order).await,
                // Box the future of a saga call, so that the tasks of the many messages that are
                // waiting for delivery stay small.
                _ => Box::pin(context.callbacks.call(&order, context.span_of(&order), url)).await,
            }
        });
    }

    pub(crate) fn start<F>(
        &self,
        context: &Arc<ServerContext>,
        order: Order,
        host: String,
        call: impl FnOnce(Arc<ServerContext>, Arc<Order>) -> F + Send + 'static,
    ) where
        F: Future<Output = Outcome> + Send,
    {
        let (key, attempt, epoch) = ((order.xid, order.branch), order.attempt, order.epoch);
        let (context, order, mut table) = (Arc::clone(context), Arc::new(order), self.open.lock());
        let task = tokio::spawn(async move {
            let outcome = call(Arc::clone(&context), Arc::clone(&order)).await;
            log_outcome(&context, &order, outcome).await;
            context.callbacks.is_over(&order);
        });
        table.insert(
            key,
            Open {
                attempt,
                epoch,
                host,
                task: task.abort_handle(),
            },
        );
    }

    /// Waits until a connection to the URL's host may be used.
    pub(crate) async fn acquire_slot(&self, url: &Url) -> Slot<'_> {
        self.calls.slot(&origin(url)).await
    }

    /// Waits until a connection to a registry may be used.
    pub(crate) async fn acquire_registry_slot(&self) -> Slot<'_> {
        self.calls.slot("registry").await
    }

    /// Returns the cached channel to a gRPC service, or creates one.
    pub(crate) fn channel(&self, url: &Url) -> Result<Channel, tonic::transport::Error> {
        // Send HTTP/2 pings, to detect a connection whose other end has vanished.
        let endpoint = grpc::endpoint(url)?.http2_keep_alive_interval(URL_DELIVERY / 2);
        let connect = || endpoint.connect_with_connector_lazy(self.trust.grpc());
        let mut channels = self.channels.lock();
        if channels.len() >= SHARES.idle_grpc && !channels.contains_key(url) {
            channels.clear();
        }
        Ok(channels.entry(url.clone()).or_insert_with(connect).clone())
    }

    async fn call(
        &self,
        order: &Order,
        span: Option<TraceContext>,
        url: Result<Url, String>,
    ) -> Outcome {
        let action = action::of(order);
        let (step, input, confirms) = match (order.step.as_deref(), &action) {
            (Some(step), _) => (step, &order.payload, false),
            (None, Some((step, action))) => (step, &action.input, action.confirms),
            (None, None) => {
                let why = "the order is neither for a saga step nor for an action";
                return Outcome::Stuck(problem(why.to_owned()));
            }
        };
        // No call is needed if an operator accepts the branch's effects, or if a commit has nothing
        // to confirm.
        if order.action == Action::Accept || order.action == Action::Commit && !confirms {
            return Outcome::Finished;
        }
        let limit = Duration::from_millis(step.attempt_timeout_ms.into());
        let url = match url {
            Ok(url) => url,
            // The allowlist no longer permits the step's URL, because it was changed after the saga
            // began. An operator must restore the allowlist or repair the branch.
            Err(why) => {
                return Outcome::Unavailable(problem(format!("step {:?} {why}", step.name)));
            }
        };
        self.call_history.wait_out_pause(order).await;
        let slot = match order.action {
            // When running a step, wait at most half of the attempt's timeout for a connection
            // slot, because the state machine would count a timeout as the service's failure.
            Action::Run => timeout(limit / 2, self.acquire_slot(&url)).await.ok(),
            _ => Some(self.acquire_slot(&url).await),
        };
        let Some(_slot) = slot else {
            return Outcome::Unavailable(problem(format!(
                "{} was not called yet, because too many callbacks are in progress",
                origin(&url)
            )));
        };
        let call = Call {
            order,
            step,
            input,
            limit,
            strict: self.allowed.is_strict(&url),
            url,
            unanswered: self.call_history.begin(order),
            span,
            access: &self.access,
        };
        let call_result = match call.url.scheme() {
            "grpc" | "grpcs" => grpc::call(self.trust.grpc(), &call).await,
            _ => http::call(&self.http, &call).await,
        };
        if !call_result.in_progress {
            self.call_history.is_over(order, call.unanswered);
        }
        if let Some(pause) = call_result.pause {
            self.call_history.pause(order, pause);
        }
        self.redacted(&call.url, call_result.outcome)
    }

    /// Redacts the secrets that a service has echoed in its response, before the outcome is written
    /// to the log.
    fn redacted(&self, url: &Url, mut outcome: Outcome) -> Outcome {
        use Outcome::{Failed, Later, Refused, Stuck, Unavailable};
        if let Failed(problem)
        | Later(problem, _)
        | Refused(problem)
        | Stuck(problem)
        | Unavailable(problem) = &mut outcome
        {
            self.access.services().redact(url, &mut problem.reason);
        }
        outcome
    }

    /// Cancels the call for an order that the state machine no longer needs.
    pub(crate) fn drop_order(&self, xid: Xid, branch: BranchId) {
        self.open.lock().remove(&(xid, branch));
    }

    /// Cancels all calls after a leadership change. The state machine reissues those that are still
    /// due.
    pub(crate) fn clear(&self) {
        self.open.lock().clear();
        self.call_history.clear();
    }

    /// Forgets the call history of a transaction that has ended.
    pub(crate) fn ended(&self, xid: Xid) {
        self.call_history.forget(xid);
    }

    /// Marks the calls for these outstanding orders as possibly in progress, because a former
    /// leader may have made them.
    pub(crate) fn inherit(&self, owed: &[Effect]) {
        self.call_history.inherit(owed);
    }

    fn is_over(&self, order: &Order) {
        let mut table = self.open.lock();
        let key = (order.xid, order.branch);
        let same = |open: &Open| (open.attempt, open.epoch) == (order.attempt, order.epoch);
        if table.get(&key).is_some_and(same) {
            table.remove(&key);
        }
    }

    /// Returns the URL at which a branch is being called, for display to operators.
    pub(crate) fn location(&self, xid: Xid, branch: BranchId) -> Option<String> {
        Some(self.open.lock().get(&(xid, branch))?.host.clone())
    }
}

/// Logs the outcome of a call. Gives up if leadership is lost, because the next leader calls again.
async fn log_outcome(context: &ServerContext, order: &Order, outcome: Outcome) {
    let finish = FinishBranch {
        xid: order.xid,
        branch: order.branch,
        attempt: order.attempt,
        epoch: order.epoch,
        outcome,
    };
    while context.leader_epoch() == Some(order.epoch) {
        match context.execute(Command::FinishBranch(finish.clone())).await {
            Err(SubmitError::Unknown(_) | SubmitError::Overloaded) => sleep(TELL_AGAIN).await,
            Ok(_) | Err(_) => return,
        }
    }
}
