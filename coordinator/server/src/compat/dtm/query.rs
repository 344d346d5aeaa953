//! DTM's endpoints for querying transactions and intervening in them manually.

use std::time::{Duration, UNIX_EPOCH};

use accede_core::{
    Branch, Command, Decision, Repair, RepairVerb, RollBackReason, Status, StopKeyed, Walk, Xid,
};
use accede_dtm::{Error, Kind};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{DtmService, Result, error, transaction::DtmTransaction};
use crate::{limits::DTM_PAGE, wire::refusal};

/// The requester that is recorded for repairs made through DTM's API.
const CLIENT: &str = "a client of DTM";
pub(super) const FORCE_STOP: &str = "forceStop";

/// The query parameters of DTM's `all` endpoint, which lists transactions. An empty parameter
/// matches everything.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Filter {
    gid: String,
    status: String,
    trans_type: String,
    position: String,
    limit: String,
    create_time_start: String,
    create_time_end: String,
}

impl DtmService {
    /// Waits until the state includes everything that any leader has acknowledged.
    pub(super) async fn read_barrier(&self) -> Result {
        self.context
            .read(|_| ())
            .await
            .map_err(|cause| error(refusal::of_submit_error(&cause)))
    }

    pub(super) async fn query(&self, gid: &str) -> Result<Value> {
        self.read_barrier().await?;
        let found = self.inspect(gid, |known| {
            Ok(json!({"transaction": known.to_json(), "branches": known.branches()}))
        });
        Ok(found.unwrap_or_else(|_| json!({"transaction": null, "branches": []})))
    }

    /// Lists transactions, newest first. A page may be short, and is the last one only if its
    /// `next_position` is empty.
    pub(super) async fn all(&self, filter: &Filter) -> Result<Value> {
        let number = |name, text: &str, default| match text {
            "" => Ok(default),
            _ => text
                .parse::<u64>()
                .map_err(|_| Error::Invalid(format!("{name} is not a number"))),
        };
        let (position, limit) = (
            number("position", &filter.position, 0)?,
            number("limit", &filter.limit, 100)?,
        );
        let times = number("createTimeStart", &filter.create_time_start, 0)?
            ..=number("createTimeEnd", &filter.create_time_end, u64::MAX)?;
        let matches = |known: &DtmTransaction<'_>| {
            ["", known.status()].contains(&&*filter.status)
                && ["", known.kind.as_str()].contains(&&*filter.trans_type)
                && times.contains(&known.transaction.began_wall().0)
        };
        self.read_barrier().await?;
        let (mut found, mut next) = (Vec::new(), String::new());
        if filter.gid.is_empty() {
            let state = self.context.state.read();
            for (seen, transaction) in
                (1..).zip(state.transactions_in(&Status::ALL, Walk::Down(Xid::new(position))))
            {
                found.extend(
                    DtmTransaction::of(transaction)
                        .filter(matches)
                        .map(|known| known.to_json()),
                );
                if found.len() as u64 >= limit || seen == DTM_PAGE {
                    next = transaction.xid().get().to_string();
                    break;
                }
            }
        } else {
            found.extend(self.inspect(&filter.gid, |known| Ok(known.to_json())));
        }
        Ok(json!({"transactions": found, "next_position": next}))
    }

    /// Rolls back an undecided transaction, or stops the remaining calls of a decided one.
    pub(super) async fn force_stop(&self, gid: &str) -> Result {
        let (kind, xid, is_in_phase_two) = self.inspect(gid, |known| {
            let status = known.transaction.status();
            let is_in_phase_two = status.decision().is_some() && !status.has_ended();
            Ok((known.kind, known.transaction.xid(), is_in_phase_two))
        })?;
        if !is_in_phase_two {
            return self.roll_back(gid, kind, FORCE_STOP).await.map(drop);
        }
        tracing::warn!(%xid, gid, "a DTM client stops a transaction whose branches are unfinished");
        let (by, reason) = (CLIENT.to_owned(), FORCE_STOP.to_owned());
        self.log(Command::StopKeyed(StopKeyed { xid, by, reason }))
            .await
    }

    /// Retries the transaction's branches now, skipping their backoff.
    pub(super) async fn retry_now(&self, gid: &str) -> Result {
        let xid = self.inspect(gid, |known| Ok(known.transaction.xid()))?;
        let (by, reason) = (CLIENT.to_owned(), "resetNextCronTime".to_owned());
        let asked = self.context.execute(Command::Repair(Repair {
            xid,
            branch: None,
            verb: RepairVerb::Retry,
            by,
            reason,
        }));
        // Ignore a refusal of the retry command, which only means that no branch is waiting for a
        // retry.
        asked
            .await
            .map(drop)
            .map_err(|cause| error(refusal::of_submit_error(&cause)))
    }
}

impl DtmTransaction<'_> {
    fn to_json(&self) -> Value {
        let (transaction, mut json) = (self.transaction, self.summary().to_json());
        let time = |after_ms| {
            let at = UNIX_EPOCH + Duration::from_millis(transaction.began_wall().0 + after_ms);
            Value::from(humantime::format_rfc3339_millis(at).to_string())
        };
        json["xid"] = transaction.xid().to_string().into();
        json["trans_type"] = self.kind.as_str().into();
        json["create_time"] = time(0);
        if let Some(at) = transaction.ended_at() {
            let field = if transaction.decision() == Some(Decision::Commit) {
                "finish_time"
            } else {
                "rollback_time"
            };
            json[field] = time(at.since(transaction.began_at()));
        }
        json
    }

    /// Returns the transaction's branches as DTM lists them: one row for each operation of each
    /// branch, with the backward (undo) operation first.
    fn branches(&self) -> Vec<Value> {
        let all = self.transaction.branches();
        match (self.kind, self.transaction.saga()) {
            (Kind::Saga, Some(saga)) => {
                let started = |id| all.iter().find(|branch| Some(branch.id()) == id);
                saga.steps()
                    .iter()
                    .flat_map(|step| self.rows(step.resource(), started(step.branch())))
                    .collect()
            }
            (Kind::Workflow, _) => Vec::new(),
            _ => {
                let own = all.iter().filter(|branch| {
                    self.question()
                        .is_none_or(|step| step.branch() != Some(branch.id()))
                });
                own.flat_map(|branch| self.rows(branch.resource(), Some(branch)))
                    .collect()
            }
        }
    }

    fn is_stopped_at(&self, branch: &Branch) -> bool {
        branch.status() == accede_core::BranchStatus::Skipped && self.is_stopped()
    }

    fn rows(&self, resource: &str, branch: Option<&Branch>) -> Vec<Value> {
        let (_, id) = resource.split_once('#').unwrap_or_default();
        let row =
            |op, status| json!({"gid": self.gid, "branch_id": id, "op": op, "status": status});
        let ended = branch
            .filter(|branch| branch.status().is_over() && !self.is_stopped_at(branch))
            .and(self.transaction.decision());
        let status = |decision| {
            if ended == Some(decision) {
                "succeed"
            } else {
                "prepared"
            }
        };
        let forward = match (branch, self.transaction.reason()) {
            (Some(branch), _) if self.kind == Kind::Saga && branch.was_done() => "succeed",
            (Some(branch), Some(RollBackReason::StepFailed(id, _))) if *id == branch.id() => {
                "failed"
            }
            _ => status(Decision::Commit),
        };
        let backward = self
            .kind
            .backward()
            .map(|op| row(op, status(Decision::RollBack)));
        backward
            .into_iter()
            .chain([row(self.kind.forward(), forward)])
            .collect()
    }
}
