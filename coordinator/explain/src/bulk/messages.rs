//! Retries or drops the stuck messages that match a filter.

use std::collections::BTreeMap;

use accede_proto::v1::{
    DropMessageRequest, ListMessagesRequest, ListMessagesResponse, RepairRequest, RepairVerb,
    WaitingMessage, waiting_message::For,
};

use super::{Calls, Repaired, count_by_name, repair_each};
use crate::text;

/// Maximum number of messages that one listing returns.
const MAX_LISTED: u32 = 10_000;

/// The action to apply to the selected messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    /// Deliver the messages again, with a fresh retry budget.
    #[default]
    Retry,
    /// Discard the messages.
    Drop,
}

impl Verb {
    /// Returns the action's name, as operators type it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Drop => "drop",
        }
    }

    /// Returns a sentence, without a final period, saying that `count` messages were retried or
    /// dropped.
    pub fn done(self, count: usize) -> String {
        let messages = text::count(count as u64, "stuck message");
        match self {
            Self::Retry => format!("Retried {messages}"),
            Self::Drop => format!("Dropped {messages}"),
        }
    }
}

/// Builds the request that lists the stuck messages matching a filter.
pub fn request(
    topic: Option<String>,
    key: Option<String>,
    subscription: Option<String>,
) -> ListMessagesRequest {
    ListMessagesRequest {
        message_id: None,
        topic,
        key,
        subscription,
        stuck: true,
        limit: MAX_LISTED,
    }
}

/// The stuck messages that are selected to be retried or dropped.
#[derive(Debug)]
pub struct Selection {
    verb: Verb,
    /// The selected messages, oldest first.
    pub messages: Vec<WaitingMessage>,
    /// Whether more messages match than one run can repair.
    pub more: bool,
}

impl Selection {
    /// Builds a selection from the response to a [`request`].
    pub fn new(verb: Verb, listed: ListMessagesResponse) -> Self {
        let ListMessagesResponse { mut messages, more } = listed;
        // Keep only the messages that need an operator. The listing also includes half messages
        // (prepared, but not yet committed) that are only waiting for their service to start.
        messages.retain(|message| message.waits_for() == For::Person);
        Self {
            verb,
            messages,
            more,
        }
    }

    /// Returns each message's XID and branch number, which are set if the coordinator holds the
    /// message.
    pub fn branches(&self) -> Vec<(u64, u32)> {
        self.messages
            .iter()
            .map(|message| (message.xid, message.branch))
            .collect()
    }

    /// Differs from that of an earlier selection if any of its messages has been tried again since.
    pub fn identity(&self) -> Vec<(u64, u32, u32)> {
        let messages = self.messages.iter();
        Vec::from_iter(messages.map(|it| (it.xid, it.branch, it.attempts)))
    }

    /// Returns the lines of text that describe the selected messages to the operator for
    /// confirmation.
    pub fn describe(&self) -> Vec<String> {
        if self.messages.is_empty() {
            return vec!["No stuck message matches.".to_owned()];
        }
        let mut counts = BTreeMap::new();
        for waiting in &self.messages {
            let topic = waiting
                .message
                .as_ref()
                .map_or("", |message| &message.topic);
            let name = match &*waiting.subscription {
                "" => format!("{topic}, unsent"),
                subscription => format!("{topic}, for {subscription}"),
            };
            *counts.entry(name).or_default() += 1;
        }
        let messages = text::count(self.messages.len() as u64, "stuck message");
        let mut lines = vec![format!("`{}` applies to {messages}:", self.verb.word())];
        lines.extend(count_by_name(&counts, "of", "other subscription"));
        if self.verb == Verb::Drop {
            lines.push(
                "Dropped messages cannot be recovered, and their senders are not told.".to_owned(),
            );
        }
        if self.more {
            lines.push("More match. Repeat this afterwards for the rest.".to_owned());
        }
        lines
    }

    /// Repairs messages that the coordinator holds, and stops at the first error.
    pub async fn repair(&self, calls: &impl Calls, by: &str, reason: &str) -> Repaired {
        let call = |(xid, branch)| {
            let (by, reason) = (by.to_owned(), reason.to_owned());
            async move {
                match self.verb {
                    Verb::Retry => {
                        let verb = RepairVerb::Retry.into();
                        calls
                            .repair(RepairRequest {
                                xid,
                                branch,
                                verb,
                                by,
                                reason,
                            })
                            .await
                    }
                    Verb::Drop => {
                        let compensate = false;
                        calls
                            .drop_message(DropMessageRequest {
                                xid,
                                branch,
                                by,
                                reason,
                                compensate,
                            })
                            .await
                    }
                }
            }
        };
        repair_each(&self.branches(), call).await
    }
}
