//! The arguments of `accede proxy`.

use std::{net::SocketAddr, num::NonZeroUsize, ops::RangeInclusive, path::PathBuf, time::Duration};

use accede_proxy::{Address, Mode};
use accede_rm_agent::mariadb::AtPoolBuilder;
use clap::{ArgAction, Args, ValueEnum};

use super::{AgentOptions, values::listen_address};

/// The arguments of `accede proxy`.
#[derive(Debug, Args)]
#[command(after_help = "\
Runs beside a service until it is stopped, and is also the database's agent and message relay. The
service connects to --listen with its own user and password, and sends SET accede.xid = '…' when its
global transaction changes. Accede's packages for Python, Node, Go and Java do that.

Examples:
  accede schema create postgres://owner@db/orders
  accede proxy postgres://app@db/orders --mode held
  accede schema capture postgres://owner@db/orders
  accede proxy postgres://agent@db/orders --listen 127.0.0.1:6543 --http-listen 127.0.0.1:6580
  accede proxy postgres://app@db/orders --mode xa --listen /run/accede/.s.PGSQL.6543
  accede schema create mysql://owner@db/orders
  accede proxy mysql://agent@db/orders --escrow-column stock:count:0..")]
pub(crate) struct Proxy {
    /// The database, as postgres://… or mysql://…, with the user that undoes rows.
    #[arg(env = "PROXY_DATABASE_URL", hide_env_values = true, value_parser = super::values::trimmed)]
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
    /// Accept a function whose effects a rollback cannot undo, such as NOTIFY, or on MySQL any write. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) allow_function: Vec<String>,
    /// How long a branch waits for a lock, in the database or at the coordinator.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = lock_wait)]
    pub(crate) lock_wait: Duration,
    /// The maximum number of client connections. Further clients are refused.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_connections: u32,
    /// What a search does about rows that an undecided global transaction has changed. [default: wait]
    #[arg(long, value_enum, value_name = "RULE")]
    pub(crate) reads: Option<Reads>,
    /// The number of worker threads.
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) threads: NonZeroUsize,
    /// Refuse writes that have neither an XID nor a mark. With =false they run, and survive any rollback.
    #[arg(long, value_name = "BOOL", default_value_t = true, default_missing_value = "true",
          num_args = 0..=1, require_equals = true, action = ArgAction::Set)]
    pub(crate) require_transaction: bool,
    #[command(flatten)]
    pub(crate) held: HeldOptions,
    #[command(flatten)]
    pub(crate) mysql: MySqlOptions,
}

/// Applies `--allow-trigger` and `--allow-function` to the pool builder of any database.
macro_rules! with_allowed {
    ($pool:expr, $triggers:expr, $functions:expr) => {{
        let mut pool = $pool;
        for (table, trigger) in &$triggers {
            pool = pool.allow_trigger(table, trigger);
        }
        for function in &$functions {
            // MySQL ignores the case of a name, and PostgreSQL does unless it is quoted.
            pool = pool
                .allow_function(function)
                .allow_function(&function.to_lowercase());
        }
        pool
    }};
}
pub(crate) use with_allowed;

const MYSQL: &str = "MySQL and MariaDB";

/// The library's settings for columns, as flags.
#[derive(Clone, Debug, Default, PartialEq, Args)]
pub(crate) struct MySqlOptions {
    /// Let other writers change this column while a branch can be undone. May be repeated.
    #[arg(long, value_name = "TABLE:COLUMN", value_parser = table_and_column, help_heading = MYSQL)]
    merge_column: Vec<(String, String)>,
    /// Let transactions add to this integer column at the same time, within bounds that are
    /// inclusive and optional. May be repeated.
    #[arg(long, value_name = "TABLE:COLUMN:MIN..MAX", value_parser = escrow_column, help_heading = MYSQL)]
    escrow_column: Vec<(String, String, RangeInclusive<i64>)>,
}

impl MySqlOptions {
    pub(crate) fn apply(&self, mut pool: AtPoolBuilder) -> AtPoolBuilder {
        for (table, column) in &self.merge_column {
            pool = pool.merge_column(table, column);
        }
        for (table, column, bounds) in &self.escrow_column {
            pool = pool.escrow_column(table, column, bounds.clone());
        }
        pool
    }
}

/// The flags of `accede proxy --mode held`.
#[derive(Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Held mode")]
pub(crate) struct HeldOptions {
    /// Commit this database last, without preparing. One database per global transaction may.
    #[arg(long)]
    pub(crate) commit_last: bool,
    /// The maximum number of held sessions. Further global transactions wait. [default: 50]
    #[arg(long, value_name = "N")]
    pub(crate) max_held_sessions: Option<NonZeroUsize>,
    /// How long a session is held before its global transaction is rolled back. [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = max_hold)]
    pub(crate) max_hold: Option<Duration>,
    /// The weakest isolation level of a held session. [default: read-committed]
    #[arg(long, value_enum, value_name = "LEVEL")]
    pub(crate) isolation: Option<HeldIsolation>,
    /// Copy this setting between sessions, although SQL only computes its name. May be repeated.
    #[arg(long, value_name = "NAME", value_parser = setting_name)]
    pub(crate) copy_setting: Vec<String>,
    /// Where the proxies of the service's other replicas connect. [default: 127.0.0.1:0]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) peer_listen: Option<SocketAddr>,
    /// The address that those proxies dial, if it is not that of --peer-listen.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub(crate) peer_address: Option<String>,
}

/// The values of `accede proxy --reads`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Reads {
    /// Under an XID or 'local', it waits for the decision.
    Wait,
    /// It returns at once, so a write that builds on it can lose an update or keep an undone value.
    Nowait,
}

/// The values of `accede proxy --isolation`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum HeldIsolation {
    /// Each local transaction runs at the level that it asks for.
    ReadCommitted,
    /// Updating a row that has changed since the global transaction's first statement fails, as
    /// does locking one that another has locked since. Prefer --reads wait.
    RepeatableRead,
}

/// The flags of `schema check` that describe a proxy.
#[derive(Debug, Default, Args)]
#[command(mut_group("MySqlOptions", |group| group.requires("proxy")))]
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
    /// A function that the proxy accepts likewise. May be repeated.
    #[arg(long, value_name = "NAME", requires = "proxy")]
    pub(crate) allow_function: Vec<String>,
    /// The URL with which the proxy rolls back branches. Defaults to `UNDO_DATABASE_URL`, as it does there.
    #[arg(long, value_name = "URL", requires = "proxy")]
    pub(crate) undo_url: Option<String>,
    /// The URL leads to a pooler in transaction mode, such as PgBouncer.
    #[arg(long, requires = "proxy")]
    pub(crate) behind_pooler: bool,
    /// With --mode held: this database commits last, without being prepared.
    #[arg(long, requires = "proxy")]
    pub(crate) commit_last: bool,
    /// With --mode held: the proxy's limit on held sessions; 50 unless given.
    #[arg(long, value_name = "N", requires = "proxy", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_held_sessions: Option<u32>,
    /// With --mode held: a setting whose name a function computes. May be repeated.
    #[arg(long, value_name = "NAME", requires = "proxy")]
    pub(crate) copy_setting: Vec<String>,
    #[command(flatten)]
    pub(crate) mysql: MySqlOptions,
}

/// The values of `accede proxy --mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ProxyMode {
    /// The local transaction commits immediately, and a global rollback undoes its rows.
    At,
    /// The local transaction is prepared. For services with one local transaction per request.
    Xa,
    /// All local transactions run in one open transaction, which the global commit prepares.
    Held,
}

impl From<ProxyMode> for Mode {
    fn from(mode: ProxyMode) -> Self {
        match mode {
            ProxyMode::At => Self::At,
            ProxyMode::Xa | ProxyMode::Held => Self::Xa,
        }
    }
}

fn max_hold(text: &str) -> Result<Duration, String> {
    let hold = crate::text::parse_duration(text)?;
    if (Duration::from_secs(1)..=accede_rm_agent::limits::COMMIT_WITHIN).contains(&hold) {
        Ok(hold)
    } else {
        Err("expected between 1s and 10m; use --mode at for longer transactions".to_owned())
    }
}

fn setting_name(text: &str) -> Result<String, &'static str> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_.$".contains(letter);
    if !text.is_empty() && text.chars().all(is_plain) {
        Ok(text.to_ascii_lowercase())
    } else {
        Err("expected the name of one setting, such as app.tenant")
    }
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    let is_valid = |(host, port): (&str, &str)| {
        (1..=255).contains(&host.len())
            && !host.contains('/')
            && port.parse().is_ok_and(|port: u16| port > 0)
    };
    if text.rsplit_once(':').is_some_and(is_valid) {
        Ok(text.to_owned())
    } else {
        Err("expected a host and a port, such as 10.0.0.7:6544")
    }
}

pub(super) fn table_and_trigger(text: &str) -> Result<(String, String), &'static str> {
    pair(text).ok_or("expected TABLE:TRIGGER, such as orders:notify")
}

fn table_and_column(text: &str) -> Result<(String, String), &'static str> {
    pair(text).ok_or("expected TABLE:COLUMN, such as orders:updated")
}

fn escrow_column(text: &str) -> Result<(String, String, RangeInclusive<i64>), &'static str> {
    let bound = |text: &str, default| text.parse().ok().or(text.is_empty().then_some(default));
    let parse = || {
        let (place, bounds) = text.rsplit_once(':')?;
        let ((table, column), (lower, upper)) = (pair(place)?, bounds.split_once("..")?);
        let bounds = bound(lower, i64::MIN)?..=bound(upper, i64::MAX)?;
        (!bounds.is_empty()).then_some((table, column, bounds))
    };
    parse().ok_or("expected TABLE:COLUMN:MIN..MAX, such as stock:count:0..1000 or stock:count:0..")
}

fn pair(text: &str) -> Option<(String, String)> {
    let (first, second) = text.rsplit_once(':')?;
    Some((first.to_owned(), second.to_owned()))
}

fn lock_wait(text: &str) -> Result<Duration, String> {
    let wait = crate::text::parse_duration(text)?;
    if (1..=3600).contains(&wait.as_secs()) {
        Ok(wait)
    } else {
        Err("expected between 1s and 1h".to_owned())
    }
}
