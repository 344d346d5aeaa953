//! Defines the arguments of `accede message`.

use clap::{Args, Subcommand};
use uuid::Uuid;

use super::not_blank;
use crate::failure::Failure;

/// The subcommands of `accede message`.
#[derive(Debug, Subcommand)]
pub(crate) enum Message {
    /// List messages, oldest first, with what each is waiting for.
    #[command(after_help = "\
The coordinator holds half messages and the messages that it is delivering. A database holds unsent
messages and parked messages from a broker.

Examples:
  accede message list --stuck
  accede message list postgres://app@localhost:5432/orders --topic order.placed --json")]
    List {
        /// A database to inspect instead of the coordinator: postgres://…, mysql://… or sqlite://….
        url: Option<String>,
        /// Only messages of this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Only messages with this key.
        #[arg(long)]
        key: Option<String>,
        /// Only messages for this subscription.
        #[arg(long, value_name = "NAME")]
        subscription: Option<String>,
        /// Only messages that need manual repair.
        #[arg(long)]
        stuck: bool,
        /// The maximum number of messages to list.
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        limit: u32,
    },
    /// Show a message with its headers and its body.
    #[command(after_help = "\
Example:
  accede message show 7c9e6679-7425-40de-944b-e07fc1f90ae7 --json")]
    Show(MessageRef),
    /// Explain why a message is waiting, and what to do.
    #[command(after_help = "\
Example:
  accede message why sqlite:///var/lib/shop/orders.db 7c9e6679-7425-40de-944b-e07fc1f90ae7")]
    Why(MessageRef),
    /// Retry a stuck message, or all that match a filter, after you have fixed the cause.
    #[command(
        override_usage = "\
accede message retry [URL] <ID>
       accede message retry [URL] <--stuck|--topic <TOPIC>|--key <KEY>|--subscription <NAME>> [--yes]",
        after_help = "\
Examples:
  accede message retry 7c9e6679-7425-40de-944b-e07fc1f90ae7
  accede message retry --subscription mail.thank --yes"
    )]
    Retry {
        #[command(flatten)]
        which: MessageFilter,
        /// The operator name for the coordinator to record.
        #[arg(long, value_name = "WHO", value_parser = not_blank, default_value_t = super::user(), hide_default_value = true)]
        by: String,
        /// The reason for the coordinator to record.
        #[arg(long, value_name = "TEXT", value_parser = not_blank, default_value = "the cause was fixed")]
        reason: String,
    },
    /// Discard a stuck, failing or unsent message, or all stuck ones that match a filter. This
    /// unblocks later messages with the same key.
    #[command(
        override_usage = "\
accede message drop [URL] <ID> [--compensate] --by <WHO> --reason <TEXT>
       accede message drop [URL] <--stuck|--topic <TOPIC>|--key <KEY>|--subscription <NAME>> [--yes] --by <WHO> --reason <TEXT>",
        after_help = "\
Examples:
  accede message drop 7c9e6679-7425-40de-944b-e07fc1f90ae7 --compensate --by ann --reason 'sold out'
  accede message drop --topic order.placed --key 17 --by ann --reason 'test order'"
    )]
    Drop {
        #[command(flatten)]
        which: MessageFilter,
        /// Publish the message to TOPIC.undeliverable, so that its sender can compensate. Needs an id.
        #[arg(long)]
        compensate: bool,
        /// The operator name to record.
        #[arg(long, value_name = "WHO", value_parser = not_blank)]
        by: String,
        /// The reason to record.
        #[arg(long, value_name = "TEXT", value_parser = not_blank)]
        reason: String,
    },
}

/// The arguments that identify one message.
#[derive(Debug, Args)]
#[command(allow_missing_positional = true)]
pub(crate) struct MessageRef {
    /// The database that holds the message. Omit it if the coordinator holds the message.
    pub(crate) url: Option<String>,
    /// The message id, as shown by `accede message list`.
    #[arg(value_parser = id)]
    pub(crate) id: String,
    /// The subscription, if the message is waiting for several.
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: Option<String>,
}

/// The arguments that select either one message, or all stuck messages that match a filter.
#[derive(Debug, Args)]
pub(crate) struct MessageFilter {
    /// The database that holds the messages, unless the coordinator does, and then the message id.
    #[arg(value_name = "URL|ID", num_args = 0..=2)]
    words: Vec<String>,
    /// All stuck messages. Any other filter implies this.
    #[arg(long)]
    stuck: bool,
    /// Only stuck messages of this topic.
    #[arg(long)]
    pub(crate) topic: Option<String>,
    /// Only stuck messages with this key.
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// Only for this subscription.
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: Option<String>,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// The messages that a retry or a drop applies to, as selected on the command line.
pub(crate) enum Selected {
    One(MessageRef),
    /// All matching messages in the database at this URL, or in the coordinator if there is no URL.
    Matching(Option<String>),
}

impl MessageFilter {
    /// # Errors
    /// The arguments contain neither an id nor a filter, or both.
    pub(crate) fn selected(&self) -> Result<Selected, Failure> {
        let (url, given) = match &self.words[..] {
            [] => (None, None),
            [url] if url.contains(':') && id(url).is_err() => (Some(url.clone()), None),
            [id] => (None, Some(id)),
            [url, .., id] => (Some(url.clone()), Some(id)),
        };
        let filters = self.stuck || self.topic.is_some() || self.key.is_some();
        match given {
            Some(text) if !filters && self.words.len() <= 2 => Ok(Selected::One(MessageRef {
                url,
                id: id(text).map_err(|why| {
                    Failure::usage(format!("cannot use the last argument: {why}"))
                })?,
                subscription: self.subscription.clone(),
            })),
            None if filters || self.subscription.is_some() => Ok(Selected::Matching(url)),
            _ => Err(Failure::usage(
                "give either a message id, or a filter such as --stuck or --topic",
            )),
        }
    }
}

fn id(text: &str) -> Result<String, String> {
    let row = |_| text.parse::<i64>().map(|row| row.to_string());
    let id = Uuid::parse_str(text).map(|id| id.to_string()).or_else(row);
    id.map_err(|_| "it is not a message id; `accede message list` shows the ids".to_owned())
}
