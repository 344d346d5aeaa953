//! Calls services that were written for DTM.

use std::{sync::Arc, time::Duration};

use accede_core::{Action, Order, Outcome, Payload, Transaction};
use accede_dtm::{
    Defaults, Kind, Target, Verdict,
    kept::{Branch, Options},
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request,
    header::{CONTENT_TYPE, USER_AGENT},
};
use http_body_util::Full;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message as _;
use rand::seq::SliceRandom as _;
use tokio::time::{sleep, timeout};
use tower::BoxError;
use url::Url;

use crate::dispatch::callbacks::{Callbacks, problem, raw_grpc, trust::reason};
use crate::{
    clock,
    compat::dtm::{services::Destination, transaction::DtmTransaction},
    context::ServerContext,
    limits::{DTM_BYTES, DTM_XA_AGAIN},
};

/// An order, expressed as a call to a DTM service.
#[derive(Clone)]
struct Call {
    gid: String,
    kind: Kind,
    action: Action,
    branch: Branch,
    options: Options,
    /// The call is not made before this wall time.
    not_before_ms: u64,
    /// Set only for the commit of an XA transaction's first branch: the transaction's other
    /// branches. See [`Callbacks::commit_xa`].
    xa_behind: Option<Vec<Branch>>,
}

/// How a service's response is classified, such as success, failure or ongoing, and its description
/// for operators.
type Answer = (Verdict, String);

impl Call {
    /// Builds the call for an order. Returns `None` if the transaction has ended, or its logged
    /// data cannot be decoded.
    fn of(transaction: &Transaction, order: &Order, defaults: &Defaults) -> Option<Self> {
        let known = DtmTransaction::of(transaction)?;
        let options = known.options()?.with_defaults(defaults);
        let wait_ms = match (known.kind, order.action) {
            (Kind::Message | Kind::Workflow, Action::Run) => options.ask_after_ms,
            (Kind::Message, Action::Commit) => {
                options.delay_ms.max(u64::decode(known.result()).ok()?)
            }
            _ => 0,
        };
        let begins_xa_commit =
            (known.kind, order.action, order.branch.0) == (Kind::Xa, Action::Commit, 1);
        let behind = transaction.branches().iter().skip(1);
        let behind = behind.filter_map(|branch| Branch::decode(branch.payload()).ok());
        Some(Self {
            xa_behind: begins_xa_commit.then(|| behind.collect()),
            gid: known.gid.to_owned(),
            kind: known.kind,
            action: order.action,
            branch: Branch::decode(&order.payload[..]).ok()?,
            options,
            // A call without a delay must not be held up by a clock that was set back.
            not_before_ms: if wait_ms == 0 {
                0
            } else {
                // A clock that was far ahead when the transaction began must not lengthen the delay
                // before the call.
                let began = transaction.began_wall().min(clock::wall());
                began.0.saturating_add(wait_ms)
            },
        })
    }

    fn url_and_op(&self) -> (&str, &str) {
        match (self.action, self.kind.backward()) {
            (Action::Run | Action::Commit, _) => (&self.branch.forward, &self.branch.op),
            (Action::RollBack | Action::RollBackForced, Some(op)) => (&self.branch.backward, op),
            _ => ("", ""),
        }
    }

    /// The parameters by which DTM's barrier identifies the call.
    fn parameters(&self) -> [(&str, &str); 4] {
        [
            ("gid", &self.gid),
            ("trans_type", self.kind.as_str()),
            ("branch_id", &self.branch.id),
            ("op", self.url_and_op().1),
        ]
    }

    /// The id under which the call is signed. It is percent-encoded if it would not arrive intact:
    /// web frameworks trim headers, and differ in how they decode other bytes than ASCII.
    fn webhook_id(&self) -> String {
        const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'.').add(b'%');
        let id = self.parameters().map(|(_, value)| value).join("-");
        if id.is_ascii() && id.trim() == id {
            id
        } else {
            utf8_percent_encode(&id, ENCODED).to_string()
        }
    }

    fn outcome(&self, (verdict, description): Answer) -> Outcome {
        let pause = self
            .options
            .retry_interval_ms
            .try_into()
            .unwrap_or(u32::MAX);
        match (self.action, self.kind, verdict) {
            // A DTM workflow ends only when its client submits the outcome, so keep calling it
            // whatever this response is.
            (Action::Run, Kind::Workflow, _) => Outcome::Later(problem(description), pause),
            (Action::Run, _, Verdict::Success) => Outcome::Ran(Payload::default()),
            (Action::Run, _, Verdict::Failure) => Outcome::Refused(problem(description)),
            // DTM's ONGOING response means that the service is still working, so it does not count
            // toward the retry limit.
            (Action::Run, _, Verdict::Ongoing) if self.options.retry_limit > 0 => {
                Outcome::Unavailable(problem(description))
            }
            (Action::Run, ..) => Outcome::Later(problem(description), pause),
            (.., Verdict::Success) => Outcome::Finished,
            // Retry a failed commit or rollback indefinitely, because DTM branches never become
            // stuck.
            _ => Outcome::Later(problem(description), pause),
        }
    }
}

impl Callbacks {
    /// Starts the call to a DTM service for an order, replacing any earlier order for the same
    /// branch.
    pub(crate) fn open_dtm(&self, context: &Arc<ServerContext>, order: Order) {
        let call = context
            .state
            .read()
            .transaction(order.xid)
            .and_then(|known| Call::of(known, &order, &context.config.dtm));
        let shown = call
            .as_ref()
            .map(|call| Target::shown(call.url_and_op().0).to_owned());
        self.start(
            context,
            order,
            shown.unwrap_or_default(),
            |context, _| async move {
                match call {
                    Some(call) => call.outcome(context.callbacks.execute(&context, &call).await),
                    None => Outcome::Unavailable(problem(
                        "the logged data of this branch cannot be read".to_owned(),
                    )),
                }
            },
        );
    }

    async fn execute(&self, context: &ServerContext, call: &Call) -> Answer {
        if let Some(ms) = call.not_before_ms.checked_sub(clock::wall().0) {
            sleep(Duration::from_millis(ms)).await;
        }
        let (url, op) = call.url_and_op();
        if url.is_empty() {
            return (Verdict::Success, "there is no URL to call".to_owned());
        }
        // Box the future, so that the many tasks that are still sleeping until their call is due
        // stay small.
        let mut answer = Box::pin(self.ask(context, call, url)).await;
        if let (Some(behind), Ok((Verdict::Success, _))) = (&call.xa_behind, &answer) {
            answer = Box::pin(self.commit_xa(context, call, behind)).await;
        }
        let (verdict, description) = answer.unwrap_or_else(|error| {
            (
                Verdict::Unknown,
                format!("did not respond: {}", reason(&*error)),
            )
        });
        // Add the URL to the description only if operators will see it: after a failure, or for a
        // workflow, which is called again even after a success.
        match verdict {
            Verdict::Success if call.kind != Kind::Workflow => (verdict, description),
            _ => (
                verdict,
                format!("{} ({op}) {description}", Target::shown(url)),
            ),
        }
    }

    /// Each commit of XA is sent twice, because the first one can come too early:
    ///
    /// 1. A service prepares its branch in MySQL, closes that connection, and answers.
    /// 2. The commit comes before the database has seen the end of the connection.
    /// 3. The database says that it knows no such branch, which the SDK reports as a success.
    ///
    /// The first branch has already had its first commit. This sends the other branches theirs now,
    /// so that they do not keep their locks during the delay, and then repeats the first branch's.
    /// The others get their second commit with their own orders.
    async fn commit_xa(
        &self,
        context: &ServerContext,
        first: &Call,
        behind: &[Branch],
    ) -> Result<Answer, BoxError> {
        let mut early = first.clone();
        for branch in behind.iter().filter(|branch| !branch.forward.is_empty()) {
            early.branch = branch.clone();
            if !matches!(
                self.ask(context, &early, &branch.forward).await,
                Ok((Verdict::Success, _))
            ) {
                break;
            }
        }
        sleep(DTM_XA_AGAIN).await;
        self.ask(context, first, &first.branch.forward).await
    }

    /// Tries the instances of a service in random order, until one responds.
    async fn ask(
        &self,
        context: &ServerContext,
        call: &Call,
        url: &str,
    ) -> Result<Answer, BoxError> {
        let (target, place) = context.dtm_target(url)?;
        let mut instances = match place {
            Destination::One(url) => return self.ask_instance(call, target, &url).await,
            Destination::Several(instances) => instances,
            Destination::Registered(lookup) => {
                let _slot = self.acquire_registry_slot().await;
                Box::pin(context.instances_of(lookup)).await?
            }
        };
        instances.shuffle(&mut rand::rng());
        let mut answer = Err("the service has no address".into());
        for instance in instances {
            answer = Box::pin(self.ask_instance(call, target, &instance)).await;
            if answer.is_ok() {
                break;
            }
        }
        answer
    }

    async fn ask_instance(
        &self,
        call: &Call,
        target: Target<'_>,
        url: &Url,
    ) -> Result<Answer, BoxError> {
        let mut headers = HeaderMap::new();
        for (name, value) in &call.options.headers {
            // From bytes, because DTM sends any UTF-8 and not only ASCII.
            headers.insert(name.parse::<HeaderName>()?, value.as_bytes().try_into()?);
        }
        let (_slot, limit) = (self.acquire_slot(url).await, call.options.request_timeout());
        let id = call.webhook_id();
        self.access
            .services()
            .sign(url, &id, &call.branch.payload, &mut headers);
        let answered = match target {
            Target::Http { query, .. } => {
                let mut url = url.clone();
                url.set_query(query);
                timeout(limit, self.ask_by_http(call, url, headers)).await
            }
            Target::Grpc { method, .. } => {
                // Boxed, because this future is several times as large as the one for HTTP.
                timeout(
                    limit,
                    Box::pin(self.ask_by_grpc(call, url, method, headers)),
                )
                .await
            }
        };
        answered.map_err(|_| format!("the request_timeout of {limit:?} expired"))?
    }

    async fn ask_by_http(
        &self,
        call: &Call,
        mut url: Url,
        mut headers: HeaderMap,
    ) -> Result<Answer, BoxError> {
        url.query_pairs_mut().extend_pairs(call.parameters());
        for (name, value) in [(CONTENT_TYPE, "application/json"), (USER_AGENT, "accede")] {
            headers
                .entry(name)
                .or_insert(HeaderValue::from_static(value));
        }
        let payload = call.branch.payload.clone();
        let method = if payload.is_empty() && call.kind != Kind::Xa {
            Method::GET
        } else {
            Method::POST
        };
        if method == Method::POST {
            // Some servers refuse an empty POST without this header.
            headers.insert(http::header::CONTENT_LENGTH, payload.len().into());
        }
        let mut request = Request::builder()
            .method(method)
            .uri(String::from(url))
            .body(Full::new(payload))?;
        *request.headers_mut() = headers;
        let (head, body) = self.http.send(request, DTM_BYTES).await?.into_parts();
        let body = body?;
        let words = String::from_utf8_lossy(&body);
        let verdict = Verdict::of_http(head.status, &words);
        if matches!(verdict, Verdict::Success) {
            return Ok((verdict, "returned 200 OK".to_owned()));
        }
        let hint = match head.status.as_u16() {
            201..300 => ", but only 200 counts as a success",
            300..400 => ", but redirects are not followed",
            _ => "",
        };
        Ok((
            verdict,
            format!("returned {}{hint}: {:.900}", head.status, words.trim()),
        ))
    }

    async fn ask_by_grpc(
        &self,
        call: &Call,
        url: &Url,
        method: &str,
        mut headers: HeaderMap,
    ) -> Result<Answer, BoxError> {
        for (name, value) in call.parameters() {
            let name = HeaderName::try_from(format!("dtm-{name}"))?;
            headers.insert(name, value.as_bytes().try_into()?);
        }
        Ok(
            match raw_grpc::call(
                self.channel(url)?,
                method,
                headers,
                call.branch.payload.clone(),
            )
            .await?
            {
                Ok(()) => (Verdict::Success, "returned OK".to_owned()),
                Err(status) => (
                    Verdict::of_grpc(&status),
                    format!("returned {:?}: {}", status.code(), status.message()),
                ),
            },
        )
    }
}
