//! Executes the state machine's side effects.

use std::sync::Arc;

use accede_core::{BranchId, Decision, Effect, Mode, Order, RollBackReason, Xid};
use accede_proto::callback::shown;

use super::Driver;
use crate::compat::seata::bound_application;

impl Driver {
    /// Carries one effect out; never waits. It may have been carried out before.
    pub(super) fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Order(order) if self.is_of_dtm(&order) => {
                self.hub.callbacks.open_dtm(&self.hub, order)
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
        let branches = state.transaction(order.xid)?.branches();
        bound_application(branches.get(order.branch.0 as usize - 1)?).cloned()
    }

    fn is_of_dtm(&self, order: &Order) -> bool {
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
            .and_then(|transaction| transaction.branches().iter().find(|b| b.id() == branch));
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
