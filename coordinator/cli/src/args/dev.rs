//! The arguments of `accede dev`.

use std::net::SocketAddr;

use clap::{ArgAction, Args};

use super::{
    MySqlOptions, ProxyMode, Reads, Settings, proxy::table_and_trigger, values::listen_address,
};

/// The arguments of `accede dev`.
#[derive(Debug, Args)]
#[command(after_help = "\
It calls any URL on 127.0.0.1 or localhost, for actions, saga steps and messages. Databases that were
used with one development coordinator also work with the next.

You can stop it (Ctrl-C) and start it again while your services run. Its log stays in a temporary
directory, and the next run on the same port continues it and rolls back what was undecided. With port
0, each run has a new log.

With --database, connect your service, migrations and tests to the proxy, which serves every database
of that server. An empty database, and one that you did not name, gets Accede's tables only when a
global transaction or a message first needs them. New tables need no further step. A tool that
does not load Accede's package needs a mark to write, such as PGOPTIONS='-c accede.xid=local'.

Examples:
  accede dev --database postgres://app:secret@localhost:5432/shop
  accede dev --database mysql://app:secret@localhost:3306/shop
  accede dev --database postgres://app@localhost/orders --database postgres://app@localhost/stock
  accede dev --database postgres://app@localhost/shop --mode held \\
    --subscribe order.placed=http://127.0.0.1:8000/events/order-placed
  accede dev --database postgres://app@localhost/shop_test --json --until-stdin-closes \\
    --listen 127.0.0.1:0 --proxy-listen 127.0.0.1:0
  accede dev --listen 127.0.0.1:7800 --log-filter info")]
pub(crate) struct Dev {
    /// A PostgreSQL, MySQL or MariaDB database to serve through a proxy; created if absent. May be repeated.
    #[arg(long, value_name = "URL")]
    pub(crate) database: Vec<String>,
    /// How a local transaction ends inside a global one. MySQL and MariaDB have only `at`.
    #[arg(long, value_enum, default_value_t = ProxyMode::At, requires = "database")]
    pub(crate) mode: ProxyMode,
    /// What a search does about rows that are undecided. [default: wait]
    #[arg(long, value_enum, value_name = "RULE")]
    pub(crate) reads: Option<Reads>,
    /// With --mode held, commit the database of this name last, without preparing. Without a name, each one.
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "")]
    pub(crate) commit_last: Option<String>,
    /// Where services connect. Each further server gets the next port. Port 0 picks free ones.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6543",
          value_parser = listen_address, requires = "database")]
    pub(crate) proxy_listen: SocketAddr,
    /// Deliver a topic's messages to a URL. May be repeated.
    #[arg(long, value_name = "TOPIC=URL", value_parser = topic_and_url)]
    pub(crate) subscribe: Vec<(String, String)>,
    /// The secret that signs calls to services. Defaults to WEBHOOK_SECRET, or else a random one that the next run keeps.
    #[arg(long, value_name = "whsec_…")]
    pub(crate) secret: Option<String>,
    /// Also stop when the standard input ends, so as not to outlive a test run.
    #[arg(long)]
    pub(crate) until_stdin_closes: bool,
    /// Accept a trigger whose effects a rollback cannot undo. May be repeated.
    #[arg(long, value_name = "TABLE:TRIGGER", value_parser = table_and_trigger, requires = "database")]
    pub(crate) allow_trigger: Vec<(String, String)>,
    /// Accept a function whose effects a rollback cannot undo, such as NOTIFY, or on MySQL any write. May be repeated.
    #[arg(long, value_name = "NAME", requires = "database")]
    pub(crate) allow_function: Vec<String>,
    /// Refuse writes that have neither an XID nor a mark. With =false they run, and survive any rollback.
    #[arg(long, value_name = "BOOL", default_value_t = true, default_missing_value = "true",
          num_args = 0..=1, require_equals = true, action = ArgAction::Set, requires = "database")]
    pub(crate) require_transaction: bool,
    #[command(flatten)]
    pub(crate) mysql: MySqlOptions,
    #[command(flatten, next_help_heading = "Settings, as for `serve`")]
    pub(crate) settings: Settings,
}

fn topic_and_url(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((topic, url)) if !topic.is_empty() && url.contains("://") => {
            Ok((topic.to_owned(), url.to_owned()))
        }
        _ => Err("expected TOPIC=URL, such as order.placed=http://127.0.0.1:8000/events"),
    }
}
