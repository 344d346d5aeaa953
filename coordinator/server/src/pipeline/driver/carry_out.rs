//! Executes the state machine's side effects.

use std::sync::Arc;

use accede_core::{
    BranchId, Decision, Effect, Mode, Order, RollBackReason, Xid, limits::RETRY_BUDGET,
};
use accede_proto::callback::shown;

use super::Driver;
use crate::compat::seata::{bound_application, machines};

impl Driver {
    /// Carries one effect out; never waits. It may have been carried out before.
    pub(super) fn carry_out(&mut self, effect: Effect) {
        if let Effect::Order(order) = &effect {
            self.note_late_retry(order);
        }
        match effect {
            Effect::Order(order) if self.is_keyed(&order) => {
                match order.resource.starts_with(accede_seata::names::PREFIX)
                    && self.is_machine(&order)
                {
                    true => machines::open(&self.hub, order),
                    false => self.hub.callbacks.open_dtm(&self.hub, order),
                }
            }
            Effect::Order(order) if self.goes_to_url(&order) => {
                self.hub.callbacks.open(&self.hub, order);
            }
            Effect::Order(order) => {
                let span = self.hub.span_of(&order);
                let application = self.application_of(&order);
                let window = match order.mode {
                    Mode::Message => self.hub.settings_of(&order).concurrency,
                    _ => 0,
                };
                self.hub.orders.open(order, application, span, window);
            }
            Effect::DropOrder { xid, branch } => {
                self.hub.orders.drop_order(xid, branch);
                self.hub.callbacks.drop_order(xid, branch);
            }
            Effect::Answer { waiter, reply } => self.waiters.answer(waiter, &reply),
            Effect::Decided { xid, decision } => self.decided(xid, decision),
            Effect::Ended { xid, decision } => {
                tracing::debug!(%xid, ?decision, "transaction ended");
                self.hub.callbacks.ended(xid);
                self.hub.endings.tell(xid);
                if let Some(archive) = &self.hub.archive {
                    archive.ended(xid);
                }
            }
            Effect::StepOver { xid, branch, how } => {
                self.hub.metrics.step_over(how);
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

    fn application_of(&self, order: &Order) -> Option<Arc<str>> {
        // Spares all other orders the lock on the state.
        if !order.resource.starts_with(accede_seata::names::PREFIX) {
            return None;
        }
        let state = self.hub.state.read();
        bound_application(state.transaction(order.xid)?.branch(order.branch)?).cloned()
    }

    fn is_machine(&self, order: &Order) -> bool {
        let state = self.hub.state.read();
        state
            .transaction(order.xid)
            .is_some_and(machines::is_machine)
    }

    /// Phase two of Seata and DTM clients never gets stuck, and neither does a database's outage.
    fn note_late_retry(&self, order: &Order) {
        if order.attempt.0 <= RETRY_BUDGET || order.mode == Mode::Message {
            return;
        }
        self.hub.metrics.late_retries.add();
        if order.attempt.0 == RETRY_BUDGET + 1 {
            let xid = order.xid;
            tracing::warn!(
                %xid,
                branch = order.branch.0,
                "a branch keeps failing and is still being retried: run `accede tx why {xid}`"
            );
        }
    }

    fn is_keyed(&self, order: &Order) -> bool {
        order.agent.0 == 0
            && order.mode != Mode::Message
            && self
                .hub
                .state
                .read()
                .transaction(order.xid)
                .is_some_and(|known| known.keyed().is_some())
    }

    fn goes_to_url(&self, order: &Order) -> bool {
        match order.mode {
            Mode::Message => self.hub.state.read().url_of(&order.resource).is_some(),
            _ => order.step.as_ref().is_some_and(|step| step.callback),
        }
    }

    fn decided(&self, xid: Xid, decision: Decision) {
        match decision {
            Decision::Commit => {
                self.hub.metrics.decided(decision, None);
                tracing::debug!(%xid, "decided to commit");
            }
            Decision::RollBack => {
                let state = self.hub.state.read();
                let why = state
                    .transaction(xid)
                    .and_then(|transaction| transaction.reason());
                self.hub.metrics.decided(decision, why);
                if let Some(RollBackReason::Requested(_)) = why {
                    tracing::debug!(%xid, "decided to roll back, as requested");
                } else {
                    tracing::info!(%xid, ?why, "decided to roll back");
                }
            }
        }
    }

    fn stuck(&self, xid: Xid, branch: BranchId) {
        self.hub.metrics.stuck.increment(1);
        self.hub.endings.tell(xid);
        let state = self.hub.state.read();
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
