//! Defines the command-line arguments and their help texts.

mod access;
mod backup;
mod cluster;
mod dev;
mod example;
mod lock;
mod message;
mod proxy;
mod relay;
mod repair;
mod settings;
mod subscription;
pub(crate) mod values;

use std::{path::PathBuf, time::Duration};

use accede_proto::{Xid, v1::Status};
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

pub(crate) use self::{
    access::{NewCertificates, NewToken, Tls, Token},
    backup::{Backup, LogPlace, Recover, Restore},
    cluster::Cluster,
    dev::Dev,
    example::{Example, ExampleDatabase, Language},
    lock::{Lock, RowLocks, Run, Service},
    message::{Message, MessageFilter, MessageRef, Selected},
    proxy::{
        HeldIsolation, HeldOptions, MySqlOptions, Proxy, ProxyCheckOptions, ProxyMode, Reads,
        with_allowed,
    },
    relay::{AgentOptions, Relay},
    repair::{Repair, Scope},
    subscription::{Delivery, Remove, Subscription},
};
use crate::{client::Target, console, probe, text, tx::TransactionRef, view};

pub(crate) use settings::Settings;

const EXAMPLES: &str = "\
Examples:
  accede dev                                    Run a temporary coordinator for development
  accede dev --database postgres://app@localhost/shop
                                                The same, with a proxy for a database
  accede serve --data-dir /var/lib/accede       Run the coordinator
  accede status                                 Show its current state
  accede console --coordinator URL              Serve its web console locally
  accede tx list --status stuck                 List transactions that need manual repair
  accede tx why 000c1f40a2e00001                Explain what a transaction is waiting for
  accede lock list --waited-for                 List contended rows
  accede lock run month-end -- ./bill.sh        Run a command that must not run concurrently
  accede resource list                          List databases and actions
  accede subscription list                      List subscriptions and their backlogs
  accede cluster status                         Show the leader and any missing members
  accede schema create postgres://app@localhost/stock
                                                Prepare a database for AT mode

Exit codes: 0 success, 1 failure, 2 usage error (an invalid flag, setting or URL).";

/// A distributed transaction coordinator and its operator commands.
#[derive(Debug, Parser)]
#[command(
    name = "accede",
    version = env!("ACCEDE_VERSION"),
    after_help = EXAMPLES,
    arg_required_else_help = true
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) coordinator: Target,
    /// Print JSON as the last line of stdout; everything else goes to stderr.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// The subcommand to run.
    #[command(subcommand)]
    pub(crate) command: Verb,
}

/// The subcommands of `accede`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Run the coordinator in the foreground.
    #[command(after_help = "\
Settings come from the file, then from environment variables (ACCEDE_LISTEN for --listen), then from
flags. Later ones override earlier ones. `accede check-config` prints each setting and its source.

Examples:
  accede serve
  accede serve --config /etc/accede.toml --log-format json
  ACCEDE_DATA_DIR=/var/lib/accede accede serve
  ACCEDE_STORE=postgres://accede@db.internal/accede accede serve

SIGTERM and SIGINT (Ctrl-C) stop it cleanly. Exit codes: 0 stopped cleanly, 1 it could not start or
continue, 2 the settings are invalid.")]
    Serve(Settings),
    /// Run a temporary coordinator, and proxies for your databases, for development and tests.
    Dev(Box<Dev>),
    /// Generate a small project with two services that share a transaction.
    Example(Example),
    /// Validate the settings of `serve`, and print each setting and its source.
    #[command(after_help = "\
Examples:
  accede check-config --config /etc/accede.toml
  ACCEDE_LISTEN=127.0.0.1:7800 accede check-config --json")]
    CheckConfig(Settings),
    /// Show the coordinator's current state: transactions, agents, databases and log.
    #[command(after_help = "\
Examples:
  accede status
  accede status --safety --json")]
    Status {
        /// List only the processes, and exit with 1 if one has opted out of a safe default.
        #[arg(long)]
        safety: bool,
    },
    /// Check a health endpoint, in a container that has neither a shell nor curl.
    Probe(probe::Args),
    /// Serve the web console locally, for a remote coordinator.
    Console(console::Args),
    /// Inspect transactions, and repair stuck ones.
    #[command(subcommand)]
    Tx(Tx),
    /// Inspect locks, or run a command while holding one.
    #[command(subcommand)]
    Lock(Lock),
    /// Inspect the service registry.
    #[command(subcommand)]
    Service(Service),
    /// List the names of databases and actions, or free a name.
    #[command(subcommand)]
    Resource(Resource),
    /// List subscriptions, add one for a URL, or remove one.
    #[command(subcommand)]
    Subscription(Subscription),
    /// Inspect and repair waiting messages, in the coordinator or in a database.
    #[command(subcommand)]
    Message(Message),
    /// Let services in any language use AT or XA, by relaying their database connections.
    Proxy(Box<Proxy>),
    /// Send the outbox messages of a database whose services have no agent.
    Relay(Relay),
    /// Prepare a database for AT mode, or move it to another coordinator.
    #[command(subcommand)]
    Schema(Schema),
    /// Inspect and change the members of a cluster.
    #[command(subcommand)]
    Cluster(Cluster),
    /// Back up a coordinator to a file or to stdout, or move it with --final.
    Backup(Backup),
    /// Restore a backup into an empty data directory or store, after a loss or to finish a move.
    Restore(Restore),
    /// Create TLS certificates for coordinators and their clients.
    #[command(subcommand)]
    Tls(Tls),
    /// Create a token for a client.
    #[command(subcommand)]
    Token(Token),
    /// Print a shell completion script.
    #[command(after_help = "\
Examples:
  accede completions bash > /etc/bash_completion.d/accede
  accede completions zsh > ~/.zfunc/_accede
  accede completions fish > ~/.config/fish/completions/accede.fish")]
    Completions {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Generate the man pages for `man accede`.
    #[command(after_help = "Example:\n  accede manual /usr/local/share/man/man1")]
    Manual {
        /// The output directory; created if absent.
        folder: PathBuf,
    },
}

/// The subcommands of `accede tx`.
#[derive(Debug, Subcommand)]
pub(crate) enum Tx {
    /// List transactions: the open ones, then those that have ended, each oldest first.
    #[command(after_help = "\
Examples:
  accede tx list --status stuck
  accede tx list --status active,rolling-back --older-than 30s --limit 20
  accede tx list --json")]
    List(List),
    /// Show one transaction with its branches.
    #[command(after_help = "Example:\n  accede tx show 000c1f40a2e00001")]
    Show {
        /// The transaction id: 16 hex digits, or dtm: followed by its gid.
        xid: TransactionRef,
    },
    /// Explain what a transaction is waiting for, and what you can do.
    #[command(after_help = "Example:\n  accede tx why 000c1f40a2e00001")]
    Why {
        /// The transaction id: 16 hex digits, or dtm: followed by its gid.
        xid: TransactionRef,
    },
    /// Repair the stuck branches of one transaction or of many. The operator and the reason are
    /// recorded.
    Repair(Repair),
    /// Begin a transaction and print its id, for scripts and experiments.
    #[command(after_help = "\
Calls join the transaction through the x-accede-xid header. They need no proof, so anyone who
reaches a service and guesses the id can join too. It rolls back when its timeout expires.

Example:
  xid=$(accede tx begin --name pay-ann)
  curl --fail -H \"x-accede-xid: $xid\" --json '{\"owner\": \"ann\", \"euros\": 5}' http://127.0.0.1:8081/pay \\
    && accede tx commit $xid || accede tx rollback $xid")]
    Begin(Begin),
    /// Commit a transaction, keeping the changes of all its branches.
    #[command(after_help = "Example:\n  accede tx commit 000c1f40a2e00001")]
    Commit {
        /// The transaction id: 16 hex digits.
        xid: Xid,
    },
    /// Roll back a transaction, undoing the changes of all its branches.
    #[command(
        after_help = "Examples:\n  accede tx rollback 000c1f40a2e00001 --reason 'ann said no'\n  \
                      accede tx rollback 000c1f40a2e00001 --wait       # for up to 30 s\n  \
                      accede tx rollback 000c1f40a2e00001 --wait=5min"
    )]
    Rollback {
        /// The transaction id: 16 hex digits.
        xid: Xid,
        /// The operator name to record.
        #[arg(long, value_name = "WHO", default_value_t = user(), value_parser = not_blank)]
        by: String,
        /// The reason to record.
        #[arg(long, value_name = "TEXT", default_value = "no reason given", value_parser = not_blank)]
        reason: String,
        /// Return only once every branch is undone, and fail if that takes longer than this.
        #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true,
              default_missing_value = "30s", value_parser = text::parse_duration)]
        wait: Option<Duration>,
    },
}

/// The arguments of `accede tx begin`.
#[derive(Debug, Args)]
pub(crate) struct Begin {
    /// The transaction's name in listings.
    #[arg(long, value_name = "TEXT", default_value = "by hand", value_parser = not_blank)]
    pub(crate) name: String,
    /// The transaction's timeout: 30s, 5min, 2h.
    #[arg(long, value_name = "DURATION", default_value = "1min", value_parser = text::parse_duration)]
    pub(crate) timeout: Duration,
}

/// The subcommands of `accede resource`.
#[derive(Debug, Subcommand)]
pub(crate) enum Resource {
    /// List all resources with their database, their agents and their open work.
    #[command(after_help = "Example:\n  accede resource list --json")]
    List,
    /// Free a name so that it can refer to another database. The operator and the reason are
    /// logged.
    #[command(after_help = "\
This is rarely needed: an unused name is reassigned automatically to the database that an agent
announces. The command is refused while an agent serves the name or a transaction needs it.

Example:
  accede resource forget stock-db --reason 'the test database was removed'")]
    Forget(Forget),
    /// Declare that a database has a new address, after a planned move or a failover to another host.
    #[command(after_help = "\
A server at an unknown address is refused, because it may hold a copy. From now on, it gets the
orders of the open transactions, and the old one is refused. The command fails while agents still
see the old one taking writes.

Example:
  accede resource move stock-db db-2.shop.internal:5432/stock")]
    Move(Move),
}

/// The arguments of `accede resource move`.
#[derive(Debug, Args)]
pub(crate) struct Move {
    /// The database's resource name.
    pub(crate) name: String,
    /// HOST:PORT/DATABASE as in the agents' new URL, or that URL.
    #[arg(value_parser = values::database_address)]
    pub(crate) address: String,
    /// The operator name to log.
    #[arg(long, value_name = "WHO", default_value_t = user(), value_parser = not_blank)]
    pub(crate) by: String,
}

/// Returns the operator's name from `$USER`, or a placeholder.
fn user() -> String {
    let user = std::env::var("USER").ok();
    let user = user.filter(|user| !user.trim().is_empty());
    user.unwrap_or_else(|| "an operator".to_owned())
}

/// The arguments of `accede resource forget`.
#[derive(Debug, Args)]
pub(crate) struct Forget {
    /// The resource name to free.
    pub(crate) name: String,
    /// The operator name to record.
    #[arg(long, value_name = "WHO", default_value_t = user(), value_parser = not_blank)]
    pub(crate) by: String,
    /// The reason to record.
    #[arg(long, value_name = "TEXT", default_value = "no longer needed", value_parser = not_blank)]
    pub(crate) reason: String,
}

/// The arguments of `accede tx list`.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Only transactions in these states; may be repeated.
    #[arg(long, value_delimiter = ',', value_name = "STATUS")]
    pub(crate) status: Vec<StatusArg>,
    /// Only transactions that began at least this long ago: 500ms, 30s, 5min, 2h, 1d.
    #[arg(long, value_name = "DURATION", value_parser = text::parse_duration)]
    pub(crate) older_than: Option<Duration>,
    /// The maximum number of transactions to list.
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=MAX_LISTED))]
    pub(crate) limit: u32,
}

/// Maximum number of items that the coordinator returns in one list.
const MAX_LISTED: i64 = accede_server::limits::LIST_MOST as i64;

/// A transaction status, parsed from its name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusArg(pub(crate) Status);

impl ValueEnum for StatusArg {
    fn value_variants<'a>() -> &'a [Self] {
        &[
            Self(Status::Active),
            Self(Status::Delegated),
            Self(Status::PreCommitted),
            Self(Status::Committing),
            Self(Status::Committed),
            Self(Status::RollingBack),
            Self(Status::RolledBack),
            Self(Status::Stuck),
        ]
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        Some(view::status_word(self.0).into())
    }
}

fn not_blank(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Err("it must not be empty, because it is recorded".to_owned()),
        text => Ok(text.to_owned()),
    }
}

/// The subcommands of `accede schema`. The scheme of the URL selects the kind of database.
#[derive(Debug, Subcommand)]
pub(crate) enum Schema {
    /// Create any missing tables, and repair what a schema dump has lost; safe to run again.
    #[command(
        after_help = "Example:\n  accede schema create postgres://app:secret@localhost:5432/stock"
    )]
    Create {
        /// The database: postgres://user:password@host:port/database, mysql://… for MariaDB
        /// and MySQL, or sqlite:///path/to/file.db.
        url: String,
    },
    /// Check Accede's tables, and show which statements AT accepts on each of yours.
    #[command(after_help = "\
It answers for the Rust library, unless --proxy is given. Then pass the URL and the flags of `accede
proxy`. The exit code is not 0 if the proxy would refuse a write to a table that is not kept, so run
it in CI after your migrations.

Examples:
  accede schema check postgres://app:secret@localhost:5432/stock
  accede schema check postgres://agent@db/orders --proxy --allow-trigger orders:notify
  accede schema check postgres://app@db/orders --proxy --mode held --commit-last")]
    Check {
        /// The database: postgres://user:password@host:port/database, mysql://… for MariaDB
        /// and MySQL, or sqlite:///path/to/file.db.
        url: String,
        #[command(flatten)]
        proxy: ProxyCheckOptions,
    },
    /// Install the capture on PostgreSQL, so that AT can undo triggers, functions, views and MERGE.
    #[command(after_help = "\
Run it as the owner of the tables, and again after each migration that adds tables. It locks one
table at a time, briefly, and retries tables that are busy.

Examples:
  accede schema capture postgres://owner:secret@localhost:5432/stock --keep audit_log
  accede schema capture postgres:// --print > migrations/0002_accede_capture.sql")]
    Capture {
        /// The database: postgres://user:password@host:port/database.
        url: String,
        /// Leave out a table whose rows should stay after a rollback, such as a log. Can be
        /// repeated, and is remembered.
        #[arg(long, value_name = "TABLE")]
        keep: Vec<String>,
        /// Print the SQL for your own migrations instead of running it.
        #[arg(long)]
        print: bool,
        /// Remove the capture from all tables, and everything else that it created.
        #[arg(long, conflicts_with_all = ["keep", "print"])]
        remove: bool,
    },
    /// Bind a database to the coordinator at --coordinator, replacing one that is permanently lost.
    #[command(after_help = "\
Use this after starting a coordinator with a new data directory. The command is refused while the
database has open work that only the old coordinator can finish. Afterwards, agents attach automatically.

Example:
  accede schema adopt postgres://app:secret@localhost:5432/stock")]
    Adopt {
        /// The database: postgres://user:password@host:port/database, mysql://… for MariaDB
        /// and MySQL, or sqlite:///path/to/file.db.
        url: String,
    },
    /// Print the SQL that `create` runs, for use in your own migrations.
    #[command(
        after_help = "Example:\n  accede schema print postgres:// > migrations/0001_accede.sql"
    )]
    Print {
        /// A URL for the kind of database; only the scheme is used.
        url: String,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn serve_parses_setting_flags_into_name_value_pairs() {
        let cli = Cli::try_parse_from([
            "accede",
            "serve",
            "--listen",
            "127.0.0.1:1",
            "--insecure",
            "--config",
            "/c",
        ])
        .expect("valid arguments");
        let Verb::Serve(settings) = cli.command else {
            panic!("another command");
        };
        assert_eq!(settings.file, Some(PathBuf::from("/c")));
        let flags: Vec<(&str, &str)> = settings
            .flags
            .iter()
            .map(|(a, b)| (a.as_str(), b.as_str()))
            .collect();
        assert_eq!(flags, [("listen", "127.0.0.1:1"), ("insecure", "true")]);
    }

    #[test]
    fn invalid_arguments_give_a_helpful_usage_error() {
        for (args, expected) in [
            (vec!["tx", "show", "17"], "16 hex digits"),
            (vec!["tx", "list", "--older-than", "30"], "such as 500ms"),
            (vec!["tx", "list", "--status", "odd"], "rolling-back"),
            (vec!["tx", "list", "--limit", "0"], "1..=10000"),
            (
                vec!["tx", "repair", "000c1f40a2e00001", "retry", "--by", "ann"],
                "--reason",
            ),
            (
                vec![
                    "tx",
                    "repair",
                    "000c1f40a2e00001",
                    "retry",
                    "--by",
                    " ",
                    "--reason",
                    "x",
                ],
                "because it is recorded",
            ),
            (vec!["tx", "repair", "000c1f40a2e00001", "undo"], "accept"),
            (vec!["serve", "--lisen", "x"], "--listen"),
        ] {
            let error = Cli::try_parse_from(std::iter::once("accede").chain(args))
                .expect_err("a usage error");
            assert_eq!(error.exit_code(), 2);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn status_flag_accepts_every_status() {
        let cli = Cli::try_parse_from([
            "accede",
            "tx",
            "list",
            "--status",
            "active,delegated,pre-committed,committing,committed,rolling-back,rolled-back",
            "--status",
            "stuck",
        ])
        .expect("valid arguments");
        let Verb::Tx(Tx::List(list)) = cli.command else {
            panic!("another command");
        };
        assert_eq!(list.status.len(), StatusArg::value_variants().len());
    }
}
