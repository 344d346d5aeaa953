//! Defines the arguments of `accede relay`, and those that it shares with `accede proxy`.

use std::net::SocketAddr;

use accede_rm_agent::{limits::PHASE_TWO_CONNECTIONS, message::Broker};
use clap::Args;

use super::values::listen_address;

/// The arguments of `accede relay`.
#[derive(Debug, Args)]
#[command(after_help = "\
Runs until it is stopped. Start two or more for failover. A Rust service needs no relay, because its
agent sends the messages.

Examples:
  accede relay postgres://app@localhost:5432/orders --http-listen 127.0.0.1:6580
  accede relay sqlite:///var/lib/shop/orders.db")]
pub(crate) struct Relay {
    /// The database: postgres://…, mysql://… for MariaDB and MySQL, or sqlite:///path/to/file.db.
    #[arg(env = "RELAY_DATABASE_URL", hide_env_values = true, value_parser = super::values::trimmed)]
    pub(crate) url: String,
    /// Where to serve /healthz and /readyz.
    #[arg(long, value_name = "ADDRESS", value_parser = listen_address)]
    pub(crate) http_listen: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) agent: AgentOptions,
}

/// The options shared by `accede relay` and `accede proxy`, which both run an agent for a database.
#[derive(Debug, Args)]
pub(crate) struct AgentOptions {
    /// The name that operators see for the database. Defaults to the last segment of its URL.
    #[arg(long)]
    pub(crate) name: Option<String>,
    #[arg(long, value_name = "BROKER", env = "RELAY_BROKER_URL", hide_env_values = true, help = brokers())]
    pub(crate) to: Option<String>,
    /// The URL leads to a pooler in transaction mode, such as PgBouncer. A relay assumes so anyway.
    #[arg(long)]
    pub(crate) behind_pooler: bool,
    /// The same database with a role that may bypass row-level security or disable triggers, for
    /// rolling back AT branches. PostgreSQL only.
    #[arg(
        long,
        value_name = "URL",
        env = "UNDO_DATABASE_URL",
        hide_env_values = true
    )]
    pub(crate) undo_url: Option<String>,
    /// The maximum number of connections for sending messages and finishing branches.
    #[arg(long, value_name = "N", default_value_t = PHASE_TWO_CONNECTIONS, value_parser = clap::value_parser!(u32).range(2..))]
    pub(crate) phase_two_connections: u32,
}

/// Builds the help text for `--to`, listing only the brokers that this build supports.
fn brokers() -> String {
    let schemes: Vec<_> = Broker::schemes()
        .map(|scheme| format!("{scheme}://…"))
        .collect();
    let built = if schemes.is_empty() {
        "This build has none; build it with the feature nats, rabbitmq, kafka-tls or redis"
            .to_owned()
    } else {
        format!("This build has {}", schemes.join(", "))
    };
    format!("A broker to send outbox messages to instead of the coordinator. {built}")
}
