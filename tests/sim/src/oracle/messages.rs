//! Tracks what each subscription should receive, independently of the state machine.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{Command, Decision, Reply, Resource, State, Xid};

use super::{Facts, Observation, Step};
use crate::sender::{MessageId, TOPIC};

/// The messages that each subscription should receive.
#[derive(Default)]
pub(crate) struct Messages {
    expected: BTreeMap<Resource, Expected>,
    /// For each message, the locally committed work that it announces. A message that was prepared
    /// ahead of its work is absent until that work commits.
    pub(crate) origins: BTreeMap<MessageId, Origin>,
    /// The messages that the coordinator accepted, in the order of their first acceptance.
    pub(crate) published: Vec<MessageId>,
}

/// The work that a message announces: a local transaction, or a branch of a global transaction.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    Happened,
    Branch(Xid),
}

impl Facts {
    /// Whether the work that a message announces has committed permanently.
    pub(crate) fn work_committed(&self, message: MessageId) -> bool {
        self.messages
            .origins
            .get(&message)
            .is_some_and(|origin| match origin {
                Origin::Happened => true,
                Origin::Branch(xid) => self.decisions.get(xid) == Some(&Decision::Commit),
            })
    }

    /// Checks that each selected message is delivered only if the work that it announces committed,
    /// and is published by the end of the run if that work did commit.
    pub(crate) fn check_sent_if_committed(
        &self,
        observation: &Observation<'_>,
        is_selected: impl Fn(&MessageId) -> bool,
    ) -> Result<(), String> {
        let Messages {
            origins, published, ..
        } = &self.messages;
        match observation {
            Observation::Delivered { message, .. }
                if is_selected(message) && !self.work_committed(*message) =>
            {
                Err(format!(
                    "{message} was delivered, but the work that it reports has not happened"
                ))
            }
            Observation::Over(_) => {
                let mut due = origins
                    .keys()
                    .filter(|known| is_selected(known) && self.work_committed(**known));
                let lost = due.find(|known| !published.contains(known));
                lost.map_or(Ok(()), |message| {
                    Err(format!("{message} was never published"))
                })
            }
            _ => Ok(()),
        }
    }
}

/// The messages that one subscription should receive.
#[derive(Default)]
pub(crate) struct Expected {
    /// The number of messages accepted for the subscription, including duplicates.
    pub(crate) accepted: u64,
    /// The messages that the subscription has not received yet, in the order of their publication.
    pub(crate) missing: Vec<MessageId>,
    got: BTreeSet<MessageId>,
}

impl Messages {
    pub(crate) fn of(&self, subscription: &Resource) -> Option<&Expected> {
        self.expected.get(subscription)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&Resource, &Expected)> {
        self.expected.iter()
    }

    /// Updates the model with an applied command, which changes only the subscriptions that it
    /// names.
    pub(super) fn follow(&mut self, witness: &State, step: &Step<'_>) {
        match (step.command, step.reply) {
            (Command::Publish(publish), Reply::Published(outcomes)) => {
                let all = publish.messages.iter().zip(outcomes);
                let accepted = all.filter(|(_, outcome)| outcome.is_ok());
                for message in accepted.filter_map(|(m, _)| MessageId::read(&m.payload)) {
                    if !self.published.contains(&message) {
                        self.published.push(message);
                    }
                    for subscription in listeners(witness, TOPIC) {
                        let expected = self.expected.entry(subscription.clone()).or_default();
                        expected.accept(message);
                    }
                }
            }
            (Command::PrepareMessage(half), Reply::MessagePrepared(_)) => {
                for answerer in listeners(witness, &half.topic) {
                    self.expected.entry(answerer.clone()).or_default().accepted += 1;
                }
            }
            (Command::RemoveSubscription(removed), Reply::SubscriptionRemoved { .. }) => {
                self.expected.remove(&removed.name);
            }
            _ => {}
        }
    }

    pub(super) fn delivered(&mut self, subscription: &Resource, message: MessageId) {
        if let Some(expected) = self.expected.get_mut(subscription) {
            expected.missing.retain(|missing| *missing != message);
            expected.got.insert(message);
        }
    }
}

fn listeners<'a>(witness: &'a State, topic: &'a str) -> impl Iterator<Item = &'a Resource> {
    witness
        .subscriptions()
        .filter_map(move |(known, name, _)| (**known == *topic).then_some(name))
}

impl Expected {
    fn accept(&mut self, message: MessageId) {
        self.accepted += 1;
        if !self.got.contains(&message) && !self.missing.contains(&message) {
            self.missing.push(message);
        }
    }
}
