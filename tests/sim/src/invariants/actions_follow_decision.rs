//! Every callback action is confirmed or canceled as its transaction was decided, with the input
//! that was stored. A confirm has the result of work that succeeded. A cancel comes after the work
//! or its timeout, and after the cancels of all newer actions.

use std::collections::BTreeMap;

use accede_core::{
    Action, ActionDefinition, ActionEnd, BranchId, CallbackAction, Command, Decision, Effect,
    Order, Reply, Timestamp, Xid,
};

use super::Invariant;
use crate::oracle::{Facts, Observation};

#[derive(Default)]
pub(super) struct ActionsFollowDecision {
    actions: BTreeMap<(Xid, BranchId), Known>,
}

struct Known {
    definition: ActionDefinition,
    runs_until: Timestamp,
    end: Option<ActionEnd>,
    is_settled: bool,
}

impl Invariant for ActionsFollowDecision {
    fn name(&self) -> &'static str {
        "actions_follow_decision"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Applied(step) => {
                if let (Command::AddAction(add), Reply::Registered { branch, .. }) =
                    (step.command, step.reply)
                {
                    let timeout_ms = add.definition.timeout_ms.into();
                    self.actions.entry((add.xid, *branch)).or_insert(Known {
                        definition: add.definition.clone(),
                        runs_until: Timestamp(facts.witness.now().0.saturating_add(timeout_ms)),
                        end: None,
                        is_settled: false,
                    });
                }
                step.effects.iter().try_for_each(|effect| match effect {
                    Effect::Order(order) => self.check_order(facts, order),
                    Effect::Ended { xid, .. } => self.all_settled(*xid, BranchId(0), "has ended"),
                    _ => Ok(()),
                })
            }
            Observation::ActionWorked(end) => {
                if let Some(known) = self.actions.get_mut(&(end.xid, end.branch)) {
                    known.end = Some(end.end.clone());
                }
                Ok(())
            }
            Observation::ActionSettled(order) => {
                let key = (order.xid, order.branch);
                let known = self.actions.get_mut(&key).ok_or("an unknown action")?;
                known.is_settled = true;
                let decided = facts.decisions.get(&order.xid);
                match (order.action == Action::Commit, decided) {
                    (true, Some(Decision::Commit)) | (false, Some(Decision::RollBack)) => Ok(()),
                    _ => Err(wrong(order, &format!("the decision is {decided:?}"))),
                }
            }
            _ => Ok(()),
        }
    }
}

impl ActionsFollowDecision {
    fn check_order(&self, facts: &Facts, order: &Order) -> Result<(), String> {
        let Some(known) = self.actions.get(&(order.xid, order.branch)) else {
            return Ok(());
        };
        let sent = CallbackAction::from_payload(&order.payload);
        let Some(sent) = sent.filter(|sent| sent.definition == known.definition) else {
            return Err(wrong(order, "its input has changed"));
        };
        if order.action == Action::Commit {
            let result = known.end.as_ref().and_then(ActionEnd::result);
            return if result.is_some() && sent.end == known.end {
                Ok(())
            } else {
                Err(wrong(order, "its work has not succeeded with that result"))
            };
        }
        if known.end.is_none() && facts.witness.now() < known.runs_until {
            return Err(wrong(order, "its work may still be running"));
        }
        self.all_settled(order.xid, order.branch, "cancels an older action")
    }

    fn all_settled(&self, xid: Xid, after: BranchId, what: &str) -> Result<(), String> {
        let newer = (xid, BranchId(after.0 + 1))..=(xid, BranchId(u32::MAX));
        match self
            .actions
            .range(newer)
            .find(|(_, known)| !known.is_settled)
        {
            Some(((_, branch), _)) => Err(format!(
                "{xid}: {what}, but the action of branch {} is neither confirmed nor canceled",
                branch.0
            )),
            None => Ok(()),
        }
    }
}

fn wrong(order: &Order, why: &str) -> String {
    let Order { xid, action, .. } = order;
    let branch = order.branch.0;
    format!("{xid}: the action of branch {branch} gets {action:?}, but {why}")
}
