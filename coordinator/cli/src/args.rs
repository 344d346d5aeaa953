//! The command line.

mod access;
mod cluster;
mod lock;
mod message;
mod settings;
mod subscription;

use std::{path::PathBuf, time::Duration};

use accede_proto::{
    Xid,
    v1::{RepairVerb, Status},
};
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

pub(crate) use self::{
    access::{NewCertificates, NewToken, Tls, Token},
    cluster::{Cluster, DataDir, Recover, Restore},
    lock::{Lock, RowLocks, Run, Service},
    message::{Message, Relay, Which},
    subscription::{Remove, Subscription},
};
use crate::{client::Target, console, text, tx::Named, view};

pub(crate) use settings::Settings;

/// Where the coordinator is unless told otherwise.
pub(crate) const DEFAULT_COORDINATOR: &str = "http://127.0.0.1:7700";

const EXAMPLES: &str = "\
Examples:
  accede dev                                    Try it: a coordinator that keeps nothing
  accede serve --data-dir /var/lib/accede       Run the coordinator
  accede status                                 What it does at the moment
  accede console --coordinator URL              Look at it in a browser
  accede tx list --status stuck                 Transactions that need a person
  accede tx why 000c1f40a2e00001                What a transaction waits for
  accede lock list --waited-for                 Rows that transactions wait for
  accede lock run month-end -- ./bill.sh        Run a command that must not run twice at once
  accede resource list                          Databases and actions, and who needs them
  accede subscription list                      Who receives messages, and how many wait
  accede cluster status                         Who leads, and who is missing
  accede schema create postgres://app@localhost/stock
                                                Prepare a database for AT mode

Exit codes: 0 done, 1 failed, 2 wrong use (a flag, a setting or a URL).";

/// Distributed transactions: the coordinator and what operators need.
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
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Verb,
}

/// What to do.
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

SIGTERM and SIGINT (Ctrl-C) stop it cleanly. Exit codes: 0 stopped cleanly, 1 it could not start or
continue, 2 the settings are wrong.")]
    Serve(Settings),
    /// Run a coordinator for trying things out. It keeps no data.
    #[command(after_help = "\
Its directory is removed when it stops (Ctrl-C). Databases that were used with one such coordinator
also work with the next one. It has the same settings as `serve`.

Examples:
  accede dev
  accede dev --listen 127.0.0.1:7800 --log-filter info")]
    Dev(Settings),
    /// Write a small project with two services that change their databases together.
    #[command(after_help = "\
Example:
  accede example rust trips --from https://example.org/accede.git
  cd trips && cargo run --bin wallet")]
    Example(Example),
    /// Check the settings of `serve`, and print each setting and its source.
    #[command(after_help = "\
Examples:
  accede check-config --config /etc/accede.toml
  ACCEDE_LISTEN=127.0.0.1:7800 accede check-config --json")]
    CheckConfig(Settings),
    /// What the coordinator does at the moment: transactions, agents, databases, its log.
    Status,
    /// Serve the console on this machine, for a coordinator elsewhere.
    Console(console::Args),
    /// Look at transactions, and repair those that are stuck.
    #[command(subcommand)]
    Tx(Tx),
    /// Look at locks, or run a command under one.
    #[command(subcommand)]
    Lock(Lock),
    /// Look at where services listen.
    #[command(subcommand)]
    Service(Service),
    /// Look at the names of databases and actions, and free one.
    #[command(subcommand)]
    Resource(Resource),
    /// Look at the subscriptions to messages, add one for a URL, or end one.
    #[command(subcommand)]
    Subscription(Subscription),
    /// Look at messages that wait, in the coordinator or in a database, and repair them.
    #[command(subcommand)]
    Message(Message),
    /// Send the messages of a database whose services have no agent.
    Relay(Relay),
    /// Prepare a database for AT mode, or hand it to another coordinator.
    #[command(subcommand)]
    Schema(Schema),
    /// Look at the members of a cluster, and change them.
    #[command(subcommand)]
    Cluster(Cluster),
    /// Write everything that a running coordinator knows into a file.
    #[command(after_help = "Example:\n  accede backup /backups/accede.snap")]
    Backup {
        /// The file; one that exists is replaced when the new one is complete.
        file: PathBuf,
    },
    /// Fill an empty data directory from a backup, when all others are lost.
    Restore(Restore),
    /// Make certificates for coordinators and their clients.
    #[command(subcommand)]
    Tls(Tls),
    /// Make a token for a client.
    #[command(subcommand)]
    Token(Token),
    /// Print what makes a shell complete this command.
    #[command(after_help = "\
Examples:
  accede completions bash > /etc/bash_completion.d/accede
  accede completions zsh > ~/.zfunc/_accede
  accede completions fish > ~/.config/fish/completions/accede.fish")]
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Write the pages of the manual, for `man accede`.
    #[command(after_help = "Example:\n  accede manual /usr/local/share/man/man1")]
    Manual {
        /// The folder; created if absent.
        folder: PathBuf,
    },
}

/// `example`.
#[derive(Debug, Args)]
pub(crate) struct Example {
    /// The language.
    pub(crate) language: Language,
    /// The project's folder, which is made.
    pub(crate) folder: PathBuf,
    /// Where the project finds Accede's libraries: the URL of its repository, as for
    /// `cargo install --git`, or the folder of a clone.
    #[arg(long, value_name = "URL|FOLDER")]
    pub(crate) from: String,
    /// The database of both services.
    #[arg(long, value_enum, value_name = "KIND", default_value_t = ExampleDatabase::Sqlite)]
    pub(crate) database: ExampleDatabase,
}

/// Languages that there are examples in.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Language {
    /// Rust, with axum, reqwest and sqlx.
    Rust,
}

/// Databases that there are examples for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ExampleDatabase {
    /// Files; no server is needed.
    Sqlite,
    /// The databases "wallet" and "booking" of a PostgreSQL server.
    Postgres,
}

/// What to do with transactions.
#[derive(Debug, Subcommand)]
pub(crate) enum Tx {
    /// List transactions, oldest first.
    #[command(after_help = "\
Examples:
  accede tx list --status stuck
  accede tx list --status active,rolling-back --older-than 30s --limit 20
  accede tx list --json")]
    List(List),
    /// Show one transaction with its branches.
    #[command(after_help = "Example:\n  accede tx show 000c1f40a2e00001")]
    Show {
        /// The transaction's id: 16 hex digits, or dtm: and its gid.
        xid: Named,
    },
    /// Say what one transaction waits for, and what can be done.
    #[command(after_help = "Example:\n  accede tx why 000c1f40a2e00001")]
    Why {
        /// The transaction's id: 16 hex digits, or dtm: and its gid.
        xid: Named,
    },
    /// Act on the stuck branches of a transaction. It is recorded who did it, and why.
    #[command(after_help = "\
`accede tx why XID` tells which verbs fit. Nothing reverses the decision of the transaction.

Examples:
  accede tx repair 000c1f40a2e00001 retry --by ann --reason 'the disk was replaced'
  accede tx repair 000c1f40a2e00001 --branch 2 accept --by ann --reason 'stock was counted anew'")]
    Repair(Repair),
    /// Begin a transaction and print its id, for scripts and for trying things out.
    #[command(after_help = "\
Calls join it by the header x-accede-xid. It rolls back by itself when its time is over.

Example:
  xid=$(accede tx begin --name pay-ann)
  curl --fail -H \"x-accede-xid: $xid\" --json '{\"owner\": \"ann\", \"euros\": 5}' http://127.0.0.1:8081/pay \\
    && accede tx commit $xid || accede tx rollback $xid")]
    Begin(Begin),
    /// Commit a transaction: all that joined it stays.
    #[command(after_help = "Example:\n  accede tx commit 000c1f40a2e00001")]
    Commit {
        /// The transaction's id: 16 hex digits.
        xid: Xid,
    },
    /// Roll a transaction back: all that joined it is undone.
    #[command(
        after_help = "Example:\n  accede tx rollback 000c1f40a2e00001 --reason 'ann said no'"
    )]
    Rollback {
        /// The transaction's id: 16 hex digits.
        xid: Xid,
        /// Why, for the record.
        #[arg(long, value_name = "TEXT", default_value = "asked for by hand", value_parser = not_blank)]
        reason: String,
    },
}

/// `tx begin`.
#[derive(Debug, Args)]
pub(crate) struct Begin {
    /// What the transaction is called in lists.
    #[arg(long, value_name = "TEXT", default_value = "by hand", value_parser = not_blank)]
    pub(crate) name: String,
    /// How long it may take: 30s, 5min, 2h.
    #[arg(long, value_name = "DURATION", default_value = "1min", value_parser = text::parse_duration)]
    pub(crate) timeout: Duration,
}

/// What to do with the names of databases and actions.
#[derive(Debug, Subcommand)]
pub(crate) enum Resource {
    /// List all names with what they stand for, who serves them and what is open there.
    #[command(after_help = "Example:\n  accede resource list --json")]
    List,
    /// Free a name, so that it can stand for another database. It is logged who did it, and why.
    #[command(after_help = "\
Rarely needed: a name that nothing needs goes over by itself to the database that an agent shows.
Refused as long as an agent serves the name or a transaction needs it.

Example:
  accede resource forget stock-db --reason 'the test database was removed'")]
    Forget(Forget),
}

/// Who runs this program, as far as the shell tells.
fn user() -> String {
    let user = std::env::var("USER").ok();
    let user = user.filter(|user| !user.trim().is_empty());
    user.unwrap_or_else(|| "an operator".to_owned())
}

/// `resource forget`.
#[derive(Debug, Args)]
pub(crate) struct Forget {
    /// The name.
    pub(crate) name: String,
    /// Who does this, for the record.
    #[arg(long, value_name = "WHO", default_value_t = user(), value_parser = not_blank)]
    pub(crate) by: String,
    /// Why, for the record.
    #[arg(long, value_name = "TEXT", default_value = "nothing needs it", value_parser = not_blank)]
    pub(crate) reason: String,
}

/// `tx list`.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Only transactions in these states; may be repeated.
    #[arg(long, value_delimiter = ',', value_name = "STATUS")]
    pub(crate) status: Vec<StatusArg>,
    /// Only transactions that began at least this long ago: 500ms, 30s, 5min, 2h, 1d.
    #[arg(long, value_name = "DURATION", value_parser = text::parse_duration)]
    pub(crate) older_than: Option<Duration>,
    /// How many at most.
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=MOST_LISTED))]
    pub(crate) limit: u32,
}

/// What the coordinator answers at most.
const MOST_LISTED: i64 = accede_server::limits::LIST_MOST as i64;

/// A status by its word.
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

/// `tx repair`.
#[derive(Debug, Args)]
pub(crate) struct Repair {
    /// The transaction's id: 16 hex digits.
    pub(crate) xid: Xid,
    /// What to do.
    pub(crate) verb: VerbArg,
    /// Only this branch; without it, every stuck one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) branch: Option<u32>,
    /// Who does this, for the record.
    #[arg(long, value_name = "WHO", value_parser = not_blank)]
    pub(crate) by: String,
    /// Why, for the record.
    #[arg(long, value_name = "TEXT", value_parser = not_blank)]
    pub(crate) reason: String,
}

fn not_blank(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Err("it must not be empty: it is kept on record".to_owned()),
        text => Ok(text.to_owned()),
    }
}

/// A verb of `tx repair`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum VerbArg {
    /// Try again, with a fresh retry budget.
    Retry,
    /// Undo the branch whatever its rows hold now.
    Apply,
    /// Keep the current rows and drop the undo record.
    Accept,
    /// End the transaction without this branch.
    Skip,
}

impl From<VerbArg> for RepairVerb {
    fn from(verb: VerbArg) -> Self {
        match verb {
            VerbArg::Retry => Self::Retry,
            VerbArg::Apply => Self::Apply,
            VerbArg::Accept => Self::Accept,
            VerbArg::Skip => Self::Skip,
        }
    }
}

/// What to do with a database. The URL's scheme picks its kind; there is PostgreSQL.
#[derive(Debug, Subcommand)]
pub(crate) enum Schema {
    /// Create the tables where they are missing; safe to repeat.
    #[command(
        after_help = "Example:\n  accede schema create postgres://app:secret@localhost:5432/stock"
    )]
    Create {
        /// The database: postgres://user:password@host:port/database, mysql://… for MariaDB
        /// and MySQL, or sqlite:///path/to/file.db.
        url: String,
    },
    /// Check that the tables are there and as this version needs them.
    #[command(
        after_help = "Example:\n  accede schema check postgres://app:secret@localhost:5432/stock"
    )]
    Check {
        /// The database: postgres://user:password@host:port/database, mysql://… for MariaDB
        /// and MySQL, or sqlite:///path/to/file.db.
        url: String,
    },
    /// Tie a database to the coordinator of --coordinator, in place of one that is gone for good.
    #[command(after_help = "\
For a coordinator that was started with a new data directory. Refused as long as something is open
in the database that only the former coordinator can end. Agents then attach by themselves.

Example:
  accede schema adopt postgres://app:secret@localhost:5432/stock")]
    Adopt {
        /// The database: postgres://user:password@host:port/database, mysql://… for MariaDB
        /// and MySQL, or sqlite:///path/to/file.db.
        url: String,
    },
    /// Print the SQL that `create` runs, for a migration of your own.
    #[command(
        after_help = "Example:\n  accede schema print postgres:// > migrations/0001_accede.sql"
    )]
    Print {
        /// A URL of this kind of database; only the scheme counts.
        url: String,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn flags_of_settings_are_collected() {
        let cli = Cli::try_parse_from([
            "accede",
            "serve",
            "--listen",
            "127.0.0.1:1",
            "--insecure",
            "--config",
            "/c",
        ])
        .expect("sound");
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
    fn wrong_use_is_told() {
        for (args, expected) in [
            (vec!["tx", "show", "17"], "16 hex digits"),
            (vec!["tx", "list", "--older-than", "30"], "write 500ms"),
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
                "kept on record",
            ),
            (vec!["tx", "repair", "000c1f40a2e00001", "undo"], "accept"),
            (vec!["serve", "--lisen", "x"], "--listen"),
        ] {
            let error =
                Cli::try_parse_from(std::iter::once("accede").chain(args)).expect_err("wrong use");
            assert_eq!(error.exit_code(), 2);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn every_status_has_its_word() {
        let cli = Cli::try_parse_from([
            "accede",
            "tx",
            "list",
            "--status",
            "active,delegated,pre-committed,committing,committed,rolling-back,rolled-back",
            "--status",
            "stuck",
        ])
        .expect("sound");
        let Verb::Tx(Tx::List(list)) = cli.command else {
            panic!("another command");
        };
        assert_eq!(list.status.len(), StatusArg::value_variants().len());
    }
}
