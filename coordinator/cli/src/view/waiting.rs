//! Formats the output of `accede message list`, `show` and `why`.

use accede_proto::v1::{ListMessagesResponse, WaitingMessage, waiting_message::For};
use serde::Serialize;

use super::xid;
use crate::{
    escape,
    output::{Output, trimmed},
    text,
};

/// What `accede message list`, `show` and `why` print with `--json`.
#[derive(Debug, Serialize)]
pub(crate) struct WaitingMessagesView {
    messages: Vec<WaitingView>,
    more: bool,
}

#[derive(Debug, Serialize)]
struct WaitingView {
    id: String,
    topic: String,
    key: Option<String>,
    subscription: Option<String>,
    half: bool,
    bytes: u64,
    age_ms: u64,
    attempts: u32,
    xid: Option<String>,
    waits_for: String,
    problem: Option<String>,
    why: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<String>,
    /// The body in hexadecimal, set instead of `body` if it is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_hex: Option<String>,
}

impl From<WaitingMessage> for WaitingView {
    fn from(mut waiting: WaitingMessage) -> Self {
        let some = |text: String| Some(text).filter(|text| !text.is_empty());
        let message = waiting.message.take().unwrap_or_default();
        let id = some(message.id()).unwrap_or_else(|| waiting.row.to_string());
        let body = String::from_utf8(message.body.into());
        Self {
            why: why(&waiting, &id),
            waits_for: waiting.waits_for().as_str_name().to_lowercase(),
            id,
            topic: message.topic,
            key: message.key,
            subscription: some(waiting.subscription),
            half: waiting.half,
            bytes: waiting.body_bytes,
            age_ms: waiting.age_ms,
            attempts: waiting.attempts,
            xid: (waiting.xid != 0).then(|| xid(waiting.xid)),
            problem: some(waiting.problem),
            headers: some(message.headers),
            body_hex: body
                .as_ref()
                .err()
                .map(|error| hex::encode(error.as_bytes())),
            body: body.ok().and_then(some),
        }
    }
}

fn why(waiting: &WaitingMessage, id: &str) -> String {
    let WaitingMessage {
        subscription: name,
        waits_on,
        problem,
        ..
    } = waiting;
    let (url, xid) = (if waiting.row == 0 { "" } else { "URL " }, xid(waiting.xid));
    let repair = format!(
        "then run `accede message retry {url}{id}`, or discard it with `accede message drop \
         {url}{id}`"
    );
    let mut why = match waiting.waits_for() {
        For::Relay if waits_on.is_empty() => {
            "It has not been sent. If no agent serves this database, start its service or \
             `accede relay URL`. Otherwise, see the agent's log for the cause."
                .to_owned()
        }
        For::Relay => format!(
            "{waits_on} has not sent it yet. If this persists, see its log for the cause: the \
             topic has no subscribers, a subscription is full, or the broker is unavailable or \
             refuses the topic."
        ),
        For::Decision => format!(
            "Transaction {xid} wrote it and has not finished here: run `accede tx why {xid}`."
        ),
        For::EarlierOfKey => format!(
            "It is queued behind an earlier message with the same key: run `accede message \
             why {url}{waits_on}`."
        ),
        For::Agent if waiting.half => {
            format!("It is a half message, and no service resolves {name:?}: start that service.")
        }
        For::Agent => format!("No agent serves {name:?}: start that service."),
        For::Handler if !problem.is_empty() => format!(
            "It is being retried at {name:?}. Its failures use up attempts only while other messages \
             get through."
        ),
        For::Handler => format!("It is being delivered to {name:?}."),
        For::Confirmation => format!(
            "It is a half message. Unless it is confirmed or canceled, the coordinator will \
             check back with {name:?}."
        ),
        For::Person if name.is_empty() => format!(
            "It cannot be sent as it is. Fix row {} of accede_outbox, {repair}.",
            waiting.row
        ),
        For::Person if waiting.half => format!(
            "It is a half message that {name:?} could not resolve. Fix the cause, {repair}."
        ),
        For::Person => format!("It is stuck at {name:?}. Fix the cause, {repair}."),
        For::Unspecified => {
            "This version does not know what it is waiting for; upgrade accede.".to_owned()
        }
    };
    // The relay puts such messages before the outbox's first row.
    if waiting.row < 0 {
        why += " The broker accepted it once, but not when it was resent as a precaution, so \
                subscribers may already have it.";
    }
    if problem.is_empty() {
        why
    } else {
        format!("{why} The last attempt ended with: {problem}")
    }
}

impl From<ListMessagesResponse> for WaitingMessagesView {
    fn from(list: ListMessagesResponse) -> Self {
        Self {
            messages: list.messages.into_iter().map(Into::into).collect(),
            more: list.more,
        }
    }
}

impl WaitingMessagesView {
    /// Formats the table for `accede message list`.
    pub(crate) fn table(&self, output: Output) -> String {
        if self.messages.is_empty() {
            return "No matching message is waiting here.".to_owned();
        }
        let mut table = output.table(&[
            "id",
            "topic",
            "key",
            "subscription",
            "size",
            "age",
            "waits for",
        ]);
        table.add_rows(self.messages.iter().map(|message| {
            [
                &message.id,
                &message.topic,
                message.key.as_deref().unwrap_or_default(),
                message.subscription.as_deref().unwrap_or_default(),
                &text::bytes(message.bytes),
                &text::duration(message.age_ms),
                &message.waits_for.replace('_', " "),
            ]
            .map(str::to_owned)
        }));
        let more = if self.more {
            "More messages match: raise --limit. "
        } else {
            ""
        };
        format!(
            "{}\n\n{more}`accede message why [URL] ID` explains what to do.",
            trimmed(&table)
        )
    }

    /// Formats the output of `accede message why`, with one line per subscription.
    pub(crate) fn reasons(&self) -> String {
        let all: Vec<String> = self
            .messages
            .iter()
            .map(|message| escape::line(&message.why).into_owned())
            .collect();
        all.join("\n")
    }

    /// Formats the output of `accede message show`.
    pub(crate) fn contents(&self) -> String {
        let parts = self.messages.iter().take(1).flat_map(|message| {
            [
                ("id", Some(&message.id)),
                ("topic", Some(&message.topic)),
                ("key", message.key.as_ref()),
                ("headers", message.headers.as_ref()),
                ("body", message.body.as_ref()),
                ("body, hex", message.body_hex.as_ref()),
            ]
        });
        let lines: String = parts
            .filter_map(|(name, value)| Some(format!("{name:<10} {}\n", escape::line(value?))))
            .collect();
        format!("{lines}\n{}", self.reasons())
    }
}
