//! Handles operator requests about individual messages.

use std::ops::ControlFlow;

use accede_core::{Branch, BranchStatus, Command, Mode, Reply, State, Status, Transaction, Walk};
use accede_proto::{
    message::QUESTIONS,
    v1::{
        DropMessageRequest, ListMessagesRequest, ListMessagesResponse, MessageDelivery,
        WaitingMessage, waiting_message::For,
    },
};

use super::{
    operator::{OperatorService, limit},
    scan::scan,
};
use crate::wire::convert::{self, Checked, messages::delivery};

impl OperatorService {
    /// Lists the unfinished deliveries that match the request.
    pub(super) async fn messages(&self, wanted: &ListMessagesRequest) -> ListMessagesResponse {
        let mut found = ListMessagesResponse::default();
        scan(
            &self.context,
            &[Status::Committing, Status::STUCK],
            Walk::Up(None),
            |state, transaction| {
                for branch in transaction.branches() {
                    if wanted.stuck && !self.needs_operator(state, transaction, branch) {
                        continue;
                    }
                    let Some(message) = matching(wanted, branch) else {
                        continue;
                    };
                    if found.messages.len() == limit(wanted.limit) {
                        found.more = true;
                        return ControlFlow::Break(());
                    }
                    found.messages.push(WaitingMessage {
                        body_bytes: message.body.len() as u64,
                        message: Some(message.listed(wanted)),
                        ..self.waiting(state, transaction, branch)
                    });
                }
                ControlFlow::Continue(())
            },
        )
        .await;
        found
    }

    /// Whether a delivery needs an operator: it is stuck, or it is the check-back that asks a half
    /// message's sender for the outcome, and that sender is not running.
    fn needs_operator(&self, state: &State, transaction: &Transaction, branch: &Branch) -> bool {
        let is_asked = transaction.name().starts_with(QUESTIONS) && branch.attempt().0 > 0;
        branch.status() == BranchStatus::Stuck
            || (is_asked && !self.is_served(state, branch.resource()))
    }

    fn is_served(&self, state: &State, subscription: &str) -> bool {
        state.url_of(subscription).is_some() || self.context.orders.of_resource(subscription).0 > 0
    }

    fn waiting(&self, state: &State, transaction: &Transaction, branch: &Branch) -> WaitingMessage {
        let (name, half) = (branch.resource(), transaction.name().starts_with(QUESTIONS));
        let earlier = state
            .held_back_by(transaction, branch)
            .and_then(|xid| state.transaction(xid));
        let earlier =
            earlier.and_then(|first| first.branches().iter().find(|b| b.resource() == name));
        let waits_for = match branch.status() {
            BranchStatus::Stuck => For::Person,
            _ if earlier.is_some() => For::EarlierOfKey,
            _ if !self.is_served(state, name) => For::Agent,
            _ if half => For::Confirmation,
            _ => For::Handler,
        };
        WaitingMessage {
            age_ms: self.context.clock.moment().age(transaction),
            subscription: name.to_string(),
            waits_for: waits_for.into(),
            problem: branch
                .problem()
                .map(|problem| problem.reason.clone())
                .unwrap_or_default(),
            attempts: branch.attempt().0,
            waits_on: earlier
                .map(|first| delivery(first).id())
                .unwrap_or_default(),
            xid: transaction.xid().get(),
            branch: branch.id().0,
            half,
            ..WaitingMessage::default()
        }
    }

    /// Drops a message's delivery to one subscription if it is stuck or failing.
    pub(super) async fn drop_delivery(&self, wire: DropMessageRequest) -> Checked<()> {
        let drop = convert::messages::drop(&self.context.state.read(), wire)?;
        let xid = drop.xid;
        tracing::info!(%xid, by = drop.by, reason = drop.reason, "an operator requested to drop a message");
        let take = |reply| match reply {
            Reply::Repaired(_) => Ok(()),
            other => Err(other),
        };
        self.context
            .execute_with(Command::DropMessage(drop), (Some(xid), None), take)
            .await
    }
}

fn matching(wanted: &ListMessagesRequest, branch: &Branch) -> Option<MessageDelivery> {
    let is_open = branch.mode() == Mode::Message && !branch.status().is_over();
    let may_match = is_open
        && wanted
            .subscription
            .as_deref()
            .is_none_or(|name| name == &**branch.resource());
    may_match.then(|| delivery(branch)).filter(|message| {
        wanted
            .message_id
            .as_ref()
            .is_none_or(|id| *id == message.id())
            && wanted
                .topic
                .as_ref()
                .is_none_or(|topic| *topic == message.topic)
            && (wanted.key.is_none() || wanted.key == message.key)
    })
}
