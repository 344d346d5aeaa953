//! The gRPC service from which the console reads its data.

use std::collections::BTreeSet;

use accede_core::{After, Branch, Saga, State, Transaction, Xid};
use accede_proto::callback::shown;
use accede_proto::v1::{
    BranchTimeline, ContendedRow, EffectiveSettings, Empty, GetTransactionRequest, Matches,
    Outboxes, Overview, PlannedStep, Search, Timeline, Viewer, Waits, insight_server::Insight,
};
use tonic::{Request, Response, Status};

use super::{
    operator::{OperatorService, known},
    refused,
    search::brief,
};
use crate::{
    access::{Caller, Right},
    clock::millis,
    config::settings::TRACE_ID,
    limits::RELAY_SILENCE,
    limits::{CONTENDED_ROWS, NAMED_PER_ROW, SCAN_CHUNK},
    wire::{convert, row_locks},
};

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Insight for OperatorService {
    async fn get_viewer(&self, request: Request<Empty>) -> Answer<Viewer> {
        let caller = Caller::of(&request);
        Ok(Response::new(Viewer {
            name: caller.name().to_owned(),
            may_operate: caller.may(Right::Operate),
            coordinator: self.context.config.name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            stuck_transactions: self.context.state.read().counts().stuck,
        }))
    }

    async fn get_settings(&self, _: Request<Empty>) -> Answer<EffectiveSettings> {
        Ok(Response::new(self.context.config.effective.clone()))
    }

    async fn get_overview(&self, _: Request<Empty>) -> Answer<Overview> {
        Ok(Response::new(self.context.history.lock().overview()))
    }

    async fn list_matches(&self, request: Request<Search>) -> Answer<Matches> {
        Ok(Response::new(self.search(request.get_ref()).await))
    }

    async fn get_timeline(&self, request: Request<GetTransactionRequest>) -> Answer<Timeline> {
        let xid = convert::xid(request.into_inner().xid).map_err(refused)?;
        let state = self.context.state.read();
        Ok(Response::new(self.timeline(&state, known(&state, xid)?)))
    }

    async fn list_waits(&self, _: Request<Empty>) -> Answer<Waits> {
        Ok(Response::new(self.waits(&self.context.state.read())))
    }

    async fn list_outboxes(&self, _: Request<Empty>) -> Answer<Outboxes> {
        let mut outboxes = self.context.outbox_reports();
        outboxes.retain(|seen| seen.oldest_ms > 0 || seen.silent_ms > millis(RELAY_SILENCE));
        Ok(Response::new(Outboxes { outboxes }))
    }
}

impl OperatorService {
    fn timeline(&self, state: &State, transaction: &Transaction) -> Timeline {
        let steps = transaction
            .saga()
            .into_iter()
            .flat_map(Saga::steps)
            .map(|step| PlannedStep {
                name: step.name().to_owned(),
                resource: shown(step.resource()).to_owned(),
                after: step.after().iter().copied().map(u32::from).collect(),
                branch: step.branch().map_or(0, |branch| branch.0),
            });
        let trace_id = transaction
            .trace()
            .map(|caller| format!("{:032x}", u128::from_be_bytes(caller.trace)));
        let trace_url = self
            .context
            .config
            .trace_url
            .as_ref()
            .zip(trace_id.as_ref());
        Timeline {
            detail: Some(self.detail(state, transaction)),
            client: state.client_of(transaction).unwrap_or_default().to_owned(),
            decided: transaction.decided().map(After::ms),
            last: transaction
                .after(transaction.ended_at().unwrap_or(self.context.clock.at()))
                .ms(),
            branches: transaction.branches().iter().map(times).collect(),
            steps: steps.collect(),
            holds_up: state.queued_behind(transaction) as u64
                + (self.context.lock_waits).held_up_by(transaction.xid(), self.context.clock.at()),
            trace_url: trace_url
                .map(|(url, id)| url.replace(TRACE_ID, id))
                .unwrap_or_default(),
            trace_id: trace_id.unwrap_or_default(),
        }
    }

    fn waits(&self, state: &State) -> Waits {
        let (now, counts) = (self.context.clock.moment(), state.counts());
        let (mut all, mut named) = (state.rows_waited_for(), BTreeSet::new());
        // Skip rows with the same holder and waiters as an earlier row, or one request for many
        // rows would fill the list of contended rows.
        let mut pairs = BTreeSet::new();
        let distinct = all.by_ref().take(SCAN_CHUNK).filter(|row| {
            let (holder, last) = (row.holders.first(), row.waiting.last());
            pairs.insert((
                holder.map(|one| one.xid),
                last.map(|one| one.xid),
                row.waiting.len(),
            ))
        });
        let rows = distinct.take(CONTENDED_ROWS).map(|mut row| {
            let more_waiting = row.waiting.len().saturating_sub(NAMED_PER_ROW) as u64;
            row.holders.truncate(NAMED_PER_ROW);
            row.waiting.truncate(NAMED_PER_ROW);
            named.extend(row.holders.iter().map(|holder| holder.xid));
            named.extend(row.waiting.iter().map(|waiter| waiter.xid));
            ContendedRow {
                row: Some(row_locks::status(&row, now.at)),
                more_waiting,
            }
        });
        let rows = rows.collect();
        let others = self.context.lock_waits.list(None, now.at);
        let sessions = others
            .waits
            .iter()
            .flat_map(|wait| wait.waiter.iter().chain(&wait.blocker));
        named.extend(sessions.filter_map(|session| Xid::new(session.xid)));
        let named = named.into_iter().filter_map(|xid| state.transaction(xid));
        Waits {
            rows,
            transactions: named.map(|one| self.situation(state, one, now)).collect(),
            more: all.next().is_some(),
            row_locks: counts.row_locks,
            waiting_requests: self.context.lock_waits.totals(state, now.at).requests,
            database_waits: Some(others),
        }
    }
}

fn times(branch: &Branch) -> BranchTimeline {
    let times = branch.times();
    let failed = times.failed.as_deref().cloned().unwrap_or_default();
    BranchTimeline {
        queued: times.queued.map(After::ms),
        joined: times.joined.map(After::ms),
        done: times.done.map(After::ms),
        over: times.over.map(After::ms),
        failed: failed.at.into_iter().map(After::ms).collect(),
        last_failure: brief(&failed.reason),
    }
}
