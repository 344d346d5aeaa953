//! Builds the spans of finished operations. They contain no payloads, rows or keys.

use std::ops::Range;

use accede_core::{
    Action, After, Branch, Decision, Happening, RollBackReason, Timestamp, Transaction, WallTime,
    limits::MAX_TEXT_BYTES,
};
use accede_proto::TraceContext;
pub(crate) use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::{
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::{
        Status,
        span::{Link, SpanKind},
        status::StatusCode,
    },
};

use super::Ids;
use crate::{
    telemetry::metrics::reason_word,
    wire::{convert, refusal},
};

/// The spans for a state machine event; empty if the transaction is not traced. The times are those
/// of the entry that is being applied.
pub(crate) fn of(
    transaction: &Transaction,
    happening: Happening<'_>,
    at: Timestamp,
    wall: WallTime,
) -> Vec<Span> {
    let Some(ids) = Ids::of(transaction) else {
        return Vec::new();
    };
    let now = transaction.after(at);
    let last = |ms: u64| wall.0.saturating_sub(ms)..wall.0;
    let span = match happening {
        Happening::Decided => {
            let branches = transaction
                .branches()
                .iter()
                .map(|branch| ids.phase_one(branch, now));
            return branches.chain([ids.until_decision(wall)]).collect();
        }
        Happening::Waited {
            request,
            resource,
            ms,
            refused,
        } => {
            let id = ids.span("wait", [request.process.0, request.sequence]);
            let mut span = ids.child(id, format!("wait for row locks {resource}"), last(ms));
            span.attributes.push(text("accede.resource", resource));
            if let Some(rejection) = refused {
                let refusal =
                    refusal::of_rejection(rejection, Some(transaction.xid()), Some(resource));
                fail(&mut span, refusal.code().as_str_name(), &refusal.message);
            }
            span
        }
        Happening::Attempted {
            branch,
            ordered,
            problem,
        } => {
            let id = ids.attempt(branch.id(), branch.attempt(), ordered);
            let time = last(now.ms().saturating_sub(ordered.ms()));
            let mut span = ids.of_branch(id, verb(branch.action()), branch, time);
            span.set_kind(SpanKind::Client);
            span.attributes
                .push(number("accede.attempt", branch.attempt().0));
            if let Some(problem) = problem {
                fail(&mut span, "attempt_failed", &problem.reason);
            }
            span
        }
        Happening::Repaired(repair) => {
            let id = ids.span_at(now, "repair", [repair.branch.0.into(), wall.0]);
            let mut span = ids.child(
                id,
                format!("repair {:?}", repair.verb).to_lowercase(),
                last(0),
            );
            span.attributes.extend([
                number("accede.branch", repair.branch.0),
                text("accede.repair.by", &repair.by),
            ]);
            span
        }
        _ => return Vec::new(),
    };
    vec![span]
}

impl Ids<'_> {
    /// The transaction's span. It ends at the decision, which the caller waits for, because phase
    /// two may take hours.
    fn until_decision(&self, wall: WallTime) -> Span {
        let (transaction, name) = (self.transaction, self.transaction.name());
        let mut span = self.child(
            self.root(),
            format!("transaction {name}"),
            transaction.began_wall().0..wall.0,
        );
        span.parent_span_id = self.caller.span.to_be_bytes().into();
        let decision = match transaction.decision() {
            Some(Decision::Commit) => "commit",
            _ => "roll_back",
        };
        span.attributes.extend([
            text("accede.transaction.name", name),
            text("accede.decision", decision),
        ]);
        if let Some(reason) = transaction.reason() {
            span.attributes
                .push(text("accede.roll_back.reason", reason_word(reason)));
            if !matches!(reason, RollBackReason::Requested(_)) {
                fail(
                    &mut span,
                    reason_word(reason),
                    &convert::reason(reason).detail,
                );
            }
        }
        span
    }

    fn phase_one(&self, branch: &Branch, now: After) -> Span {
        let wall = |time: Option<After>| self.transaction.began_wall().0 + time.unwrap_or(now).ms();
        let (id, times) = (
            self.span("branch", [branch.id().0.into(), 0]),
            branch.times(),
        );
        self.of_branch(
            id,
            "branch",
            branch,
            wall(times.joined)..wall(times.done.or(times.over)),
        )
    }

    fn of_branch(
        &self,
        id: TraceContext,
        verb: &str,
        branch: &Branch,
        wall_ms: Range<u64>,
    ) -> Span {
        // Omit the query from a callback's URL, because it may hold a secret.
        let resource = accede_proto::callback::shown(branch.resource());
        let step = self
            .transaction
            .saga()
            .and_then(|saga| saga.step_of(branch.id()));
        let mut span = self.child(
            id,
            format!("{verb} {}", step.map_or(resource, |step| step.name())),
            wall_ms,
        );
        span.attributes.extend([
            number("accede.branch", branch.id().0),
            text("accede.resource", resource),
            text("accede.mode", branch.mode().as_str()),
        ]);
        span
    }

    /// Builds a child of the transaction's span. If it is in another trace, it gets a link instead
    /// of a parent.
    fn child(&self, id: TraceContext, name: String, wall_ms: Range<u64>) -> Span {
        let mut span = Span {
            trace_id: id.trace_id.to_be_bytes().into(),
            span_id: id.span_id.to_be_bytes().into(),
            name,
            kind: SpanKind::Internal.into(),
            start_time_unix_nano: wall_ms.start.saturating_mul(1_000_000),
            // Never let a span end before it starts, even if the wall clock was set back.
            end_time_unix_nano: wall_ms.end.max(wall_ms.start).saturating_mul(1_000_000),
            attributes: vec![text("accede.xid", &self.transaction.xid().to_string())],
            ..Span::default()
        };
        let span_id = self.root().span_id.to_be_bytes().into();
        if span.trace_id == self.caller.trace {
            span.parent_span_id = span_id;
        } else {
            span.links.push(Link {
                trace_id: self.caller.trace.into(),
                span_id,
                ..Link::default()
            });
        }
        span
    }
}

fn verb(action: Action) -> &'static str {
    match action {
        Action::Commit | Action::CommitOnePhase => "commit",
        Action::RollBack | Action::RollBackForced => "roll back",
        Action::Accept => "accept",
        Action::PreCommit => "pre-commit",
        Action::Run => "run",
        Action::Prepare => "prepare",
    }
}

fn fail(span: &mut Span, kind: &str, reason: &str) {
    span.attributes.push(text("error.type", kind));
    span.status = Some(Status {
        code: StatusCode::Error.into(),
        message: reason[..reason.floor_char_boundary(MAX_TEXT_BYTES)].to_owned(),
    });
}

pub(super) fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

fn number(key: &str, value: u32) -> KeyValue {
    attribute(key, Value::IntValue(value.into()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}
