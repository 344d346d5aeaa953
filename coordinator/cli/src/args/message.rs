//! Defines the arguments of `accede message` and `accede relay`.

use clap::{Args, Subcommand};
use uuid::Uuid;

use super::not_blank;

/// What to do with messages that wait.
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
    Show(Which),
    /// Explain why a message is waiting, and what to do.
    #[command(after_help = "\
Example:
  accede message why sqlite:///var/lib/shop/orders.db 7c9e6679-7425-40de-944b-e07fc1f90ae7")]
    Why(Which),
    /// Retry a stuck message after you have fixed the cause.
    #[command(after_help = "\
Example:
  accede message retry 7c9e6679-7425-40de-944b-e07fc1f90ae7")]
    Retry {
        #[command(flatten)]
        which: Which,
        /// The operator name for the coordinator to record.
        #[arg(long, value_name = "WHO", value_parser = not_blank, default_value_t = super::user(), hide_default_value = true)]
        by: String,
        /// The reason for the coordinator to record.
        #[arg(long, value_name = "TEXT", value_parser = not_blank, default_value = "the cause was fixed")]
        reason: String,
    },
    /// Discard a stuck or unsent message, which unblocks later messages with the same key.
    #[command(after_help = "\
Example:
  accede message drop 7c9e6679-7425-40de-944b-e07fc1f90ae7 --compensate --by ann --reason 'sold out'")]
    Drop {
        #[command(flatten)]
        which: Which,
        /// Publish the stuck message to TOPIC.undeliverable, so that its sender can compensate.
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

/// One message.
#[derive(Debug, Args)]
#[command(allow_missing_positional = true)]
pub(crate) struct Which {
    /// The database that holds the message. Omit it if the coordinator holds the message.
    pub(crate) url: Option<String>,
    /// The message id, as shown by `accede message list`.
    #[arg(value_parser = id)]
    pub(crate) id: String,
    /// The subscription, if the message is waiting for several.
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: Option<String>,
}

fn id(text: &str) -> Result<String, String> {
    let row = |_| text.parse::<i64>().map(|row| row.to_string());
    let id = Uuid::parse_str(text).map(|id| id.to_string()).or_else(row);
    id.map_err(|_| "it is not a message id; `accede message list` shows the ids".to_owned())
}

/// `relay`.
#[derive(Debug, Args)]
#[command(after_help = "\
Runs until it is stopped. Start two or more for failover. A Rust service needs no relay, because its
agent sends the messages.

Examples:
  accede relay postgres://app@localhost:5432/orders
  accede relay sqlite:///var/lib/shop/orders.db --to nats://127.0.0.1:4222/SHOP")]
pub(crate) struct Relay {
    /// The database: postgres://…, mysql://… for MariaDB and MySQL, or sqlite:///path/to/file.db.
    #[arg(env = "RELAY_DATABASE_URL", hide_env_values = true)]
    pub(crate) url: String,
    #[command(flatten)]
    pub(crate) agent: AgentOf,
}

/// The options of a command that is a database's agent.
#[derive(Debug, Args)]
pub(crate) struct AgentOf {
    /// The name that operators see for the database. Defaults to the last segment of its URL.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// A broker to send outbox messages to instead of the coordinator.
    #[arg(
        long,
        value_name = "BROKER",
        env = "RELAY_BROKER_URL",
        hide_env_values = true
    )]
    pub(crate) to: Option<String>,
}
