//! `accede message …` and `accede relay`.

use clap::{Args, Subcommand};
use uuid::Uuid;

use super::not_blank;

/// What to do with messages that wait.
#[derive(Debug, Subcommand)]
pub(crate) enum Message {
    /// List messages, the oldest first, with what each waits for.
    #[command(after_help = "\
The coordinator has the messages that it delivers, and half messages. A database has those that are
not sent yet, and those from a broker that are parked.

Examples:
  accede message list --stuck
  accede message list postgres://app@localhost:5432/orders --topic order.placed --json")]
    List {
        /// A database to look into, in place of the coordinator: postgres://…, mysql://… or sqlite://….
        url: Option<String>,
        /// Only those of this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Only those of this key.
        #[arg(long)]
        key: Option<String>,
        /// Only those for this subscription.
        #[arg(long, value_name = "NAME")]
        subscription: Option<String>,
        /// Only those that need a person.
        #[arg(long)]
        stuck: bool,
        /// How many at most.
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        limit: u32,
    },
    /// Show a message with its headers and its body.
    #[command(after_help = "\
Example:
  accede message show 7c9e6679-7425-40de-944b-e07fc1f90ae7 --json")]
    Show(Which),
    /// Say why a message waits, and what to do.
    #[command(after_help = "\
Example:
  accede message why sqlite:///var/lib/shop/orders.db 7c9e6679-7425-40de-944b-e07fc1f90ae7")]
    Why(Which),
    /// Try a stuck message again, after its cause was mended.
    #[command(after_help = "\
Example:
  accede message retry 7c9e6679-7425-40de-944b-e07fc1f90ae7")]
    Retry {
        #[command(flatten)]
        which: Which,
        /// Who does this, for the coordinator's record.
        #[arg(long, value_name = "WHO", value_parser = not_blank, default_value_t = super::user(), hide_default_value = true)]
        by: String,
        /// Why, for the coordinator's record.
        #[arg(long, value_name = "TEXT", value_parser = not_blank, default_value = "its cause was mended")]
        reason: String,
    },
    /// Give up a message that is stuck or not sent. The later ones of its key go on.
    #[command(after_help = "\
Example:
  accede message drop 7c9e6679-7425-40de-944b-e07fc1f90ae7 --compensate --by ann --reason 'sold out'")]
    Drop {
        #[command(flatten)]
        which: Which,
        /// Publish the stuck message to TOPIC.undeliverable, so that its sender can take its work back.
        #[arg(long)]
        compensate: bool,
        /// Who does this, for the record.
        #[arg(long, value_name = "WHO", value_parser = not_blank)]
        by: String,
        /// Why, for the record.
        #[arg(long, value_name = "TEXT", value_parser = not_blank)]
        reason: String,
    },
}

/// One message.
#[derive(Debug, Args)]
#[command(allow_missing_positional = true)]
pub(crate) struct Which {
    /// The database that holds it, unless the coordinator does.
    pub(crate) url: Option<String>,
    /// Its id in the list.
    #[arg(value_parser = id)]
    pub(crate) id: String,
    /// For which subscription, if it waits for several.
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: Option<String>,
}

fn id(text: &str) -> Result<String, String> {
    let row = |_| text.parse::<i64>().map(|row| row.to_string());
    let id = Uuid::parse_str(text).map(|id| id.to_string()).or_else(row);
    id.map_err(|_| "it is not the id of a message; `accede message list` shows them".to_owned())
}

/// `relay`.
#[derive(Debug, Args)]
#[command(after_help = "\
Runs until it is stopped. Start two or more, and one takes over from the other. A service in Rust needs
none: its agent sends.

Examples:
  accede relay postgres://app@localhost:5432/orders
  accede relay sqlite:///var/lib/shop/orders.db --to nats://127.0.0.1:4222/SHOP")]
pub(crate) struct Relay {
    /// The database: postgres://…, mysql://… for MariaDB and MySQL, or sqlite:///path/to/file.db.
    #[arg(env = "RELAY_DATABASE_URL", hide_env_values = true)]
    pub(crate) url: String,
    /// What operators call the database; the last word of its URL otherwise.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// A broker to send to, in place of the coordinator.
    #[arg(
        long,
        value_name = "BROKER",
        env = "RELAY_BROKER_URL",
        hide_env_values = true
    )]
    pub(crate) to: Option<String>,
}
