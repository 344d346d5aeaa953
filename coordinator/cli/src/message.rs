//! Implements the `accede message` commands.

use accede_explain::bulk::messages::{self as bulk, Selection, Verb};
use accede_proto::v1::{
    DropMessageRequest, ListMessagesRequest, ListMessagesResponse, RepairRequest, RepairVerb,
    WaitingMessage, waiting_message::For,
};
use accede_rm_agent::message::{Repair, repair, repair_all, waiting};
use serde_json::json;

use crate::{
    args::{Message, MessageFilter, MessageRef, Selected},
    bulk_repair::confirm,
    client::{Coordinator, Target},
    failure::Failure,
    output::Output,
    schema::failure,
    view::WaitingMessagesView,
};

/// The row limit when looking up one message by id. A message has a row per pending delivery, and
/// this limit exceeds their number, including duplicates.
const DELIVERIES: u32 = 100;

/// Runs `accede message …`.
///
/// # Errors
/// When the coordinator or the database cannot be reached, or has no such message.
pub(crate) async fn run(
    args: Message,
    coordinator: &Target,
    output: Output,
) -> Result<(), Failure> {
    match args {
        Message::List {
            url,
            topic,
            key,
            subscription,
            stuck,
            limit,
        } => {
            let wanted = ListMessagesRequest {
                message_id: None,
                topic,
                key,
                subscription,
                stuck,
                limit,
            };
            let view = WaitingMessagesView::from(list(url.as_deref(), coordinator, wanted).await?);
            output.write(&view, &view.table(output))
        }
        Message::Show(which) => {
            let view = WaitingMessagesView::from(find(&which, coordinator).await?);
            output.write(&view, &view.contents())
        }
        Message::Why(which) => {
            let view = WaitingMessagesView::from(find(&which, coordinator).await?);
            output.write(&view, &view.reasons())
        }
        Message::Retry { which, by, reason } => match which.selected()? {
            Selected::One(which) => {
                retry(&which, coordinator, by, reason).await?;
                output.write(
                    &json!({"done": "retry", "id": which.id}),
                    &format!("Message {} will be retried.", which.id),
                )
            }
            Selected::Matching(url) => {
                Box::pin(repair_matching(
                    which,
                    url,
                    Verb::Retry,
                    (by, reason),
                    coordinator,
                    output,
                ))
                .await
            }
        },
        Message::Drop {
            which,
            compensate,
            by,
            reason,
        } => match which.selected()? {
            Selected::One(which) => {
                drop_message(&which, coordinator, compensate, by, reason).await?;
                output.write(
                    &json!({"done": "drop", "id": which.id}),
                    &format!("Message {} was dropped.", which.id),
                )
            }
            Selected::Matching(_) if compensate => Err(Failure::usage(
                "--compensate needs a message id, because each message is first checked for a copy that could still take effect",
            )),
            Selected::Matching(url) => {
                Box::pin(repair_matching(
                    which,
                    url,
                    Verb::Drop,
                    (by, reason),
                    coordinator,
                    output,
                ))
                .await
            }
        },
    }
}

/// Counts the stuck messages that match a filter, asks for confirmation, and repairs them.
async fn repair_matching(
    filter: MessageFilter,
    url: Option<String>,
    verb: Verb,
    (by, reason): (String, String),
    coordinator: &Target,
    output: Output,
) -> Result<(), Failure> {
    let wanted = bulk::request(filter.topic, filter.key, filter.subscription);
    let selection = Selection::new(verb, list(url.as_deref(), coordinator, wanted).await?);
    let description = selection.describe().join("\n");
    let result = |count: usize| json!({"done": verb, "messages": count, "more": selection.more});
    if selection.messages.is_empty() {
        return output.write(&result(0), &description);
    }
    confirm(&description, filter.yes)?;
    let (count, stopped) = match url {
        Some(url) => {
            let how = match verb {
                Verb::Retry => Repair::Retry,
                Verb::Drop => Repair::Drop {
                    by,
                    reason,
                    compensate: false,
                },
            };
            let (count, ended) = Box::pin(repair_all(&url, &selection.messages, &how)).await;
            (count, ended.err().map(|error| failure(&error)))
        }
        None => {
            let client = Coordinator::connect(coordinator).await?;
            let repaired = selection.repair(&client, &by, &reason).await;
            (
                repaired.branches.len(),
                repaired.stopped.map(|status| client.failure(&status)),
            )
        }
    };
    let done = verb.done(count);
    match stopped {
        Some(failure) => Err(Failure::failed(format!(
            "{failure}. {done} before that failure; run the command again for the rest"
        ))),
        None => output.write(&result(count), &format!("{done}.")),
    }
}

async fn list(
    url: Option<&str>,
    coordinator: &Target,
    wanted: ListMessagesRequest,
) -> Result<ListMessagesResponse, Failure> {
    if let Some(url) = url {
        return waiting(url, &wanted).await.map_err(|error| failure(&error));
    }
    let mut client = Coordinator::connect(coordinator).await?;
    let answer = client.operator.list_messages(wanted).await;
    Ok(answer
        .map_err(|status| client.failure(&status))?
        .into_inner())
}

async fn find(which: &MessageRef, coordinator: &Target) -> Result<ListMessagesResponse, Failure> {
    let wanted = ListMessagesRequest {
        message_id: Some(which.id.clone()),
        subscription: which.subscription.clone(),
        limit: DELIVERIES,
        ..ListMessagesRequest::default()
    };
    let found = list(which.url.as_deref(), coordinator, wanted).await?;
    if found.messages.is_empty() {
        let (here, elsewhere) = match which.url {
            Some(_) => ("this database", "omit the URL to look in the coordinator"),
            None => (
                "the coordinator",
                "put a database URL before the id to look there",
            ),
        };
        return Err(Failure::failed(format!(
            "no message {} is waiting in {here}: it was delivered, or is elsewhere; {elsewhere}",
            which.id
        )));
    }
    Ok(found)
}

/// Finds the one delivery of a message that an operator may repair: a stuck delivery, or one that
/// the coordinator is retrying after an error. With `or_unsent`, a message that is still in the
/// outbox also qualifies.
async fn to_repair(
    which: &MessageRef,
    coordinator: &Target,
    or_unsent: bool,
) -> Result<WaitingMessage, Failure> {
    let mut all = find(which, coordinator).await?.messages;
    all.retain(|found| {
        let is_failing = which.url.is_none()
            && matches!(found.waits_for(), For::Handler | For::Confirmation)
            && !found.problem.is_empty();
        found.waits_for() == For::Person
            || is_failing
            || (or_unsent && found.subscription.is_empty())
    });
    let id = &which.id;
    if all
        .windows(2)
        .any(|pair| pair[0].subscription != pair[1].subscription)
    {
        return Err(Failure::usage(format!(
            "message {id} is stuck or failing for several subscriptions; choose one with --subscription"
        )));
    }
    let not_stuck = || {
        Failure::failed(format!(
            "message {id} is not stuck; `accede message why` explains what it is waiting for"
        ))
    };
    all.into_iter().next().ok_or_else(not_stuck)
}

async fn retry(
    which: &MessageRef,
    coordinator: &Target,
    by: String,
    reason: String,
) -> Result<(), Failure> {
    let found = to_repair(which, coordinator, false).await?;
    if let Some(url) = &which.url {
        return repair(url, &found, &Repair::Retry)
            .await
            .map_err(|error| failure(&error));
    }
    let request = RepairRequest {
        xid: found.xid,
        branch: found.branch,
        verb: RepairVerb::Retry.into(),
        by,
        reason,
    };
    let mut client = Coordinator::connect(coordinator).await?;
    let answer = client.operator.repair(request).await;
    answer.map(drop).map_err(|status| client.failure(&status))
}

async fn drop_message(
    which: &MessageRef,
    coordinator: &Target,
    compensate: bool,
    by: String,
    reason: String,
) -> Result<(), Failure> {
    // An unsent message that is not stuck may be in transit, so its sender must not be told to
    // compensate.
    let found = to_repair(which, coordinator, !compensate).await?;
    if let Some(url) = &which.url {
        let how = Repair::Drop {
            by,
            reason,
            compensate,
        };
        return repair(url, &found, &how)
            .await
            .map_err(|error| failure(&error));
    }
    let all = find(which, coordinator).await?.messages;
    let is_copy =
        |other: &WaitingMessage| other.subscription == found.subscription && other.xid != found.xid;
    if compensate && all.iter().any(is_copy) {
        return Err(Failure::failed(format!(
            "message {} was sent twice, and its copy could still take effect; drop this one \
             without --compensate, then drop the copy with --compensate once it is stuck",
            which.id
        )));
    }
    let request = DropMessageRequest {
        xid: found.xid,
        branch: found.branch,
        by,
        reason,
        compensate,
    };
    let mut client = Coordinator::connect(coordinator).await?;
    let answer = client.operator.drop_message(request).await;
    answer.map(drop).map_err(|status| client.failure(&status))
}
