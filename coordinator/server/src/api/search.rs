//! Determines what a transaction is waiting for, and searches for transactions by that cause.

use std::ops::ControlFlow;

use accede_core::{
    Action, Branch, BranchStatus, Mode, Resource, State, Transaction, Walk, Xid,
    limits::FAILED_REASON_BYTES,
};
use accede_proto::callback::shown;
use accede_proto::v1::{Matches, Search, Situation, WaitsFor};

use super::{
    operator::{OperatorService, limit, summary},
    scan::{STUCK, scan, statuses},
};
use crate::{
    clock::{self, Moment},
    limits::{SCAN_CHUNK, SEARCH_TIME},
    wire::convert,
};

impl OperatorService {
    pub(super) async fn search(&self, wanted: &Search) -> Matches {
        if let Some(gid) = wanted.name.strip_prefix("dtm:") {
            return Matches {
                transactions: Vec::from_iter(self.with_gid(gid)),
                ..Matches::default()
            };
        }
        let mut statuses = statuses(&wanted.statuses);
        statuses
            .retain(|status| wanted.waits_for() == WaitsFor::Unspecified || !status.has_ended());
        let scanned = if wanted.waits_for() == WaitsFor::Person {
            STUCK
        } else {
            &statuses[..]
        };
        let walk = if wanted.newest_first {
            Walk::Down
        } else {
            Walk::Up
        };
        let (now, until) = (self.context.clock.moment(), clock::now() + SEARCH_TIME);
        let (mut found, mut last, mut looked_at) = (Matches::default(), 0, 0_usize);
        scan(
            &self.context,
            scanned,
            walk(Xid::new(wanted.after)),
            |state, transaction| {
                looked_at += 1;
                let is_late = looked_at.is_multiple_of(SCAN_CHUNK) && clock::now() > until;
                if is_late || found.transactions.len() >= limit(wanted.limit) {
                    found.next = last;
                    return ControlFlow::Break(());
                }
                last = transaction.xid().get();
                if self.matches(state, transaction, wanted, now) {
                    found
                        .transactions
                        .push(self.situation(state, transaction, now));
                }
                ControlFlow::Continue(())
            },
        )
        .await;
        found
    }

    fn with_gid(&self, gid: &str) -> Option<Situation> {
        let state = self.context.state.read();
        Some(self.situation(
            &state,
            state.transaction_by_key(gid)?,
            self.context.clock.moment(),
        ))
    }

    fn matches(
        &self,
        state: &State,
        transaction: &Transaction,
        wanted: &Search,
        now: Moment,
    ) -> bool {
        let Search {
            statuses,
            name,
            resource,
            ..
        } = wanted;
        (name.is_empty()
            || (transaction.name().to_lowercase()).contains(&name.to_lowercase())
            || transaction.message_key() == Some(name))
            && now.age(transaction) >= wanted.older_than_ms
            && (statuses.is_empty()
                || statuses.contains(&convert::status(transaction.status()).into()))
            && (resource.is_empty()
                || transaction
                    .branches()
                    .iter()
                    .any(|branch| shown(branch.resource()) == resource)
                || state
                    .first_wait(transaction.xid())
                    .is_some_and(|(at, _)| **at == **resource))
            && (wanted.waits_for() == WaitsFor::Unspecified
                || wanted.waits_for() == self.waits_for(state, transaction).0)
    }

    pub(super) fn situation(
        &self,
        state: &State,
        transaction: &Transaction,
        now: Moment,
    ) -> Situation {
        let (waits_for, branch) = self.waits_for(state, transaction);
        let mut situation = Situation {
            summary: Some(summary(transaction, now)),
            waits_for: waits_for.into(),
            row_locks: transaction
                .branches()
                .iter()
                .map(|branch| branch.row_locks() as u64)
                .sum(),
            ..Situation::default()
        };
        if let Some(branch) = branch {
            let step = transaction
                .saga()
                .and_then(|saga| saga.step_of(branch.id()));
            situation.resource = step.map_or(shown(branch.resource()).to_owned(), |step| {
                format!("step {}", step.name())
            });
            let undo_wait = self
                .context
                .orders
                .undo_wait((transaction.xid(), branch.id()));
            situation.problem = undo_wait
                .map(|wait| brief(&wait))
                .or_else(|| branch.problem().map(|problem| brief(&problem.reason)))
                .unwrap_or_default();
            situation.attempts = branch.attempt().0;
            situation.next_attempt_in_ms =
                branch.next_attempt_at().map_or(0, |at| at.since(now.at));
            situation.behind = state.held_back_by(transaction, branch).map_or(0, Xid::get);
        } else if let Some((resource, holder)) = state.first_wait(transaction.xid()) {
            situation.resource = resource.to_string();
            situation.behind = holder.map_or(0, convert::on_wire);
        } else if let Some((_, resource, behind)) = self.database_wait(transaction) {
            (situation.resource, situation.behind) = (resource.to_string(), behind);
        }
        situation
    }

    fn database_wait(&self, transaction: &Transaction) -> Option<(WaitsFor, Resource, u64)> {
        if transaction.decision().is_some() {
            return None;
        }
        let now = self.context.clock.at();
        self.context.lock_waits.first_wait(transaction.xid(), now)
    }

    fn waits_for<'a>(
        &self,
        state: &State,
        transaction: &'a Transaction,
    ) -> (WaitsFor, Option<&'a Branch>) {
        let own = match state.first_wait(transaction.xid()) {
            _ if transaction.status().has_ended() => return (WaitsFor::Unspecified, None),
            Some(_) => WaitsFor::RowLock,
            None => (self.database_wait(transaction)).map_or(WaitsFor::Application, |wait| wait.0),
        };
        let of_branches = transaction.branches().iter().filter_map(|branch| {
            Some((
                self.branch_waits_for(state, transaction, branch)?,
                Some(branch),
            ))
        });
        of_branches
            .filter(|(what, _)| *what < own)
            .min_by_key(|(what, _)| *what)
            .unwrap_or((own, None))
    }

    fn branch_waits_for(
        &self,
        state: &State,
        transaction: &Transaction,
        branch: &Branch,
    ) -> Option<WaitsFor> {
        Some(match (branch.status(), branch.action()) {
            (BranchStatus::Stuck, _) => WaitsFor::Person,
            _ if branch.next_attempt_at().is_some() => WaitsFor::NextAttempt,
            (BranchStatus::Finishing, _)
            | (BranchStatus::Registered, Action::Run)
            | (BranchStatus::KeptOpen, Action::Prepare) => {
                let order = self.context.orders.of_branch(transaction.xid(), branch);
                match self.agent_of(transaction.xid(), branch, &order) {
                    (_, true) => WaitsFor::Agent,
                    (_, false) => WaitsFor::Answer,
                }
            }
            (BranchStatus::Registered, _) => WaitsFor::LocalCommit,
            _ if branch.mode() == Mode::Lock => return None,
            _ => state
                .held_back_by(transaction, branch)
                .and(Some(WaitsFor::EarlierMessage))?,
        })
    }
}

/// Shortens a failure reason to about two lines, and drops the advice after a semicolon.
pub(super) fn brief(reason: &str) -> String {
    let reason = reason.split("; ").next().unwrap_or_default();
    let kept = &reason[..reason.floor_char_boundary(FAILED_REASON_BYTES - 4)];
    format!("{kept}{}", if kept == reason { "" } else { "…" })
}
