//! The arguments of `accede proxy`.

use std::{net::SocketAddr, num::NonZeroUsize, path::PathBuf, time::Duration};

use accede_proxy::{Address, Mode};
use clap::{Args, ValueEnum};

use super::{AgentOptions, values::listen_address};

/// The arguments of `accede proxy`.
#[derive(Debug, Args)]
#[command(after_help = "\
Runs beside a service until it is stopped, and is also the database's agent and message relay. The
service connects to --listen with its own user and password, and sends SET accede.xid = '…' when its
global transaction changes. Accede's packages for Python, Node, Go and Java do that.

Examples:
  accede schema create postgres://owner@db/orders
  accede schema capture postgres://owner@db/orders
  accede proxy postgres://agent@db/orders --listen 127.0.0.1:6543 --http-listen 127.0.0.1:6580
  accede proxy postgres://app@db/orders --mode xa --listen /run/accede/.s.PGSQL.6543")]
pub(crate) struct Proxy {
    /// The database, as postgres://…, with the role that undoes rows.
    #[arg(env = "PROXY_DATABASE_URL", hide_env_values = true)]
    pub(crate) url: String,
    /// Where the service connects: an IP address and a port, or the file of a Unix socket.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6543")]
    pub(crate) listen: Address,
    /// Where to serve /healthz, /readyz and /metrics.
    #[arg(long, value_name = "ADDRESS", value_parser = listen_address)]
    pub(crate) http_listen: Option<SocketAddr>,
    /// How a local transaction ends inside a global one.
    #[arg(long, value_enum, default_value_t = ProxyMode::At)]
    pub(crate) mode: ProxyMode,
    #[command(flatten)]
    pub(crate) agent: AgentOptions,
    /// The certificate that clients are shown, in PEM format.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_certificate: Option<PathBuf>,
    /// The certificate's private key, in PEM format.
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Accept clients without TLS on an address other than loopback.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Accept a trigger whose effects, such as a NOTIFY, a rollback cannot undo. May be repeated.
    #[arg(long, value_name = "TABLE:TRIGGER", value_parser = table_and_trigger)]
    pub(crate) allow_trigger: Vec<(String, String)>,
    /// How long a branch waits for a lock, in the database or at the coordinator.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = lock_wait)]
    pub(crate) lock_wait: Duration,
    /// The maximum number of client connections. Further clients are refused.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_connections: u32,
    /// The number of worker threads.
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) threads: NonZeroUsize,
}

/// The flags of `schema check` that describe a proxy.
#[derive(Debug, Default, Args)]
pub(crate) struct ProxyCheckOptions {
    /// Answer for `accede proxy`, and fail if it would refuse a write to a table that is not kept.
    #[arg(long)]
    pub(crate) proxy: bool,
    /// The proxy's mode; `at` unless given.
    #[arg(long, value_enum, requires = "proxy")]
    pub(crate) mode: Option<ProxyMode>,
    /// A trigger that the proxy accepts, although a rollback cannot undo its effects. May be repeated.
    #[arg(long, value_name = "TABLE:TRIGGER", value_parser = table_and_trigger, requires = "proxy")]
    pub(crate) allow_trigger: Vec<(String, String)>,
    /// The URL with which the proxy rolls back branches. Defaults to `UNDO_DATABASE_URL`, as it does there.
    #[arg(long, value_name = "URL", requires = "proxy")]
    pub(crate) undo_url: Option<String>,
    /// The URL leads to a pooler in transaction mode, such as PgBouncer.
    #[arg(long, requires = "proxy")]
    pub(crate) behind_pooler: bool,
}

/// The values of `accede proxy --mode`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ProxyMode {
    /// The local transaction commits immediately, and a global rollback undoes its rows.
    At,
    /// The local transaction is prepared. For services with one local transaction per request.
    Xa,
}

impl From<ProxyMode> for Mode {
    fn from(mode: ProxyMode) -> Self {
        match mode {
            ProxyMode::At => Self::At,
            ProxyMode::Xa => Self::Xa,
        }
    }
}

fn table_and_trigger(text: &str) -> Result<(String, String), &'static str> {
    let (table, trigger) = text
        .rsplit_once(':')
        .ok_or("expected TABLE:TRIGGER, such as orders:notify")?;
    Ok((table.to_owned(), trigger.to_owned()))
}

fn lock_wait(text: &str) -> Result<Duration, String> {
    let wait = crate::text::parse_duration(text)?;
    match (1..=3600).contains(&wait.as_secs()) {
        true => Ok(wait),
        false => Err("expected between 1s and 1h".to_owned()),
    }
}
