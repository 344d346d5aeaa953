//! Executes the state machine's side effects.

use accede_core::{
    BranchId, Command, Decision, Effect, Mode, Order, RollBackReason, Xid, limits::RETRY_BUDGET,
};
use accede_proto::callback::shown;

use super::Driver;
use crate::{dispatch::route, waits::deadlock_of};

impl Driver {
    /// Executes one effect without blocking. The same effect may have been executed before.
    pub(super) fn execute_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Order(order) => {
                self.note_late_retry(&order);
                route::order(&self.context, order);
            }
            Effect::DropOrder { xid, branch } => {
                self.context.orders.drop_order(xid, branch);
                self.context.callbacks.drop_order(xid, branch);
                self.settle_hidden_rows(xid);
                self.context.held_completions.notify(xid);
            }
            Effect::Answer { waiter, reply } => self.waiters.answer(waiter, &reply),
            Effect::Decided { xid, decision } => self.decided(xid, decision),
            Effect::Ended { xid, decision } => {
                tracing::debug!(%xid, ?decision, "transaction ended");
                self.settle_hidden_rows(xid);
                self.end_turns(xid, decision);
                self.context.callbacks.ended(xid);
                self.context.completions.notify(xid);
                if let Some(archive) = &self.context.archive {
                    archive.ended(xid);
                }
            }
            Effect::StepOver { xid, branch, how } => {
                self.context.metrics.step_over(how);
                tracing::debug!(
                    %xid,
                    branch = branch.0,
                    how = how.as_str(),
                    "a saga step attempt ended"
                );
            }
            Effect::Stuck { xid, branch } => self.stuck(xid, branch),
        }
    }

    /// Has held branches prepare while their commit request is being logged. Their votes follow the
    /// request into the log.
    pub(super) fn prepare_early(&mut self, commands: &[Command]) {
        let holds = |command: &Command| matches!(command, Command::HoldBranch(_));
        self.has_seen_held |= commands.iter().any(holds);
        if !self.has_seen_held {
            return;
        }
        let state = self.context.state.read();
        let orders: Vec<Order> = commands
            .iter()
            .flat_map(|command| state.early_prepares(command))
            .collect();
        drop(state);
        for order in orders {
            route::order(&self.context, order);
        }
    }

    /// Counts and warns about a branch that is still being retried after the number of attempts at
    /// which it would normally be stuck. Seata and DTM branches never become stuck, and neither do
    /// branches whose database is down.
    fn note_late_retry(&self, order: &Order) {
        if order.mode == Mode::Message {
            return;
        }
        if order.attempt.0 > RETRY_BUDGET {
            self.context.metrics.late_retries.add();
        }
        // Someone is watching a development coordinator, and should not have to wait for minutes.
        let is_watched = !self.context.config.loopback_secrets.is_empty();
        let failures = if is_watched { 3 } else { RETRY_BUDGET };
        if order.attempt.0 == failures + 1 {
            let xid = order.xid;
            tracing::warn!(
                %xid,
                branch = order.branch.0,
                "a branch keeps failing and is still being retried: run `accede tx why {xid}`"
            );
        }
    }

    fn settle_hidden_rows(&self, xid: Xid) {
        let (context, tables) = (&self.context, &self.context.written_tables);
        if tables.has_hidden_rows(xid) {
            tables.settle_hidden(&context.state.read(), xid, crate::clock::now());
            context.lock_waits.wake_searches(xid);
        }
    }

    fn decided(&self, xid: Xid, decision: Decision) {
        self.settle_hidden_rows(xid);
        match decision {
            Decision::Commit => {
                self.context.metrics.decided(decision, None);
                self.end_turns(xid, decision);
                tracing::debug!(%xid, "decided to commit");
            }
            Decision::RollBack => {
                let state = self.context.state.read();
                let why = state
                    .transaction(xid)
                    .and_then(|transaction| transaction.reason());
                self.context.metrics.decided(decision, why);
                if state.transaction(xid).and_then(deadlock_of).is_some() {
                    self.context.metrics.deadlocks.increment(1);
                }
                if let Some(RollBackReason::Requested(_)) = why {
                    tracing::debug!(%xid, "decided to roll back, as requested");
                } else {
                    tracing::info!(%xid, ?why, "decided to roll back");
                }
            }
        }
    }

    fn end_turns(&self, xid: Xid, decision: Decision) {
        let (state, now) = (self.context.state.read(), self.context.clock.at());
        let waits = &self.context.lock_waits;
        waits.end_turns(&state, now, xid, decision == Decision::RollBack);
    }

    fn stuck(&self, xid: Xid, branch: BranchId) {
        self.settle_hidden_rows(xid);
        self.end_turns(xid, Decision::RollBack);
        self.context.metrics.stuck.increment(1);
        self.context.completions.notify(xid);
        self.context.held_completions.notify(xid);
        let state = self.context.state.read();
        let branch_record = state
            .transaction(xid)
            .and_then(|transaction| transaction.branch(branch));
        let resource = branch_record.map_or("", |branch| shown(branch.resource()));
        let reason = branch_record
            .and_then(|branch| branch.problem())
            .map_or("", |problem| problem.reason.as_str());
        tracing::warn!(
            %xid,
            branch = branch.0,
            resource,
            reason,
            "a branch is stuck and needs manual repair: run `accede tx why {xid}` to see what to do"
        );
    }
}
