//! Defines the arguments of `accede lock` and `accede service`.

use std::{ffi::OsString, time::Duration};

use accede_proto::Xid;
use clap::{Args, Subcommand};

use super::MAX_LISTED;
use crate::text;

/// The subcommands of `accede lock`.
#[derive(Debug, Subcommand)]
pub(crate) enum Lock {
    /// List row locks and named locks with their holders and waiters.
    #[command(after_help = "\
Examples:
  accede lock list --waited-for
  accede lock list --names
  accede lock list --resource stock-db --limit 20
  accede lock list --xid 000c1f40a2e00001 --json")]
    List(RowLocks),
    /// Run a command while holding a named lock, and stop it if the lock is lost.
    #[command(after_help = "\
The command receives its fencing token in ACCEDE_LOCK_TOKEN and the lock id in ACCEDE_LOCK. It runs in
its own process group, so it cannot read from the terminal. Signals are forwarded to that group. If the
lock is lost, the group gets SIGTERM, then SIGKILL 3 s later. No process in the group outlives accede.

Exit code: the command's own; 75 if the lock is busy or the coordinator is unavailable, 76 if the lock
was lost, 77 if the credentials were refused or lack the role decide.

Examples:
  accede lock run month-end -- ./month-end.sh
  accede lock run imports --permits 3 --wait 1h -- ./import.sh customers.csv")]
    Run(Run),
}

/// The arguments of `accede lock run`.
#[derive(Debug, Args)]
pub(crate) struct Run {
    /// The lock's name.
    pub(crate) name: String,
    /// How long to wait for the lock: 0s, 30s, 5min, 2h.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = text::parse_duration)]
    pub(crate) wait: Duration,
    /// Acquire the lock in shared mode, alongside other shared holders.
    #[arg(long, conflicts_with = "permits")]
    pub(crate) shared: bool,
    /// Allow this many concurrent holders.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) permits: Option<u32>,
    /// The program and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

/// The subcommands of `accede service`.
#[derive(Debug, Subcommand)]
pub(crate) enum Service {
    /// List the endpoints that services have announced.
    #[command(after_help = "Examples:\n  accede service list\n  accede service list stock --json")]
    List {
        /// Only this service.
        name: Option<String>,
    },
}

/// The arguments of `accede lock list`.
#[derive(Debug, Args)]
pub(crate) struct RowLocks {
    /// Only locks on this resource.
    #[arg(long, value_name = "NAME")]
    pub(crate) resource: Option<String>,
    /// Only named locks.
    #[arg(long, conflicts_with = "resource")]
    pub(crate) names: bool,
    /// Only rows that this transaction holds or waits for.
    #[arg(long, value_name = "XID")]
    pub(crate) xid: Option<Xid>,
    /// Only rows that have waiters.
    #[arg(long)]
    pub(crate) waited_for: bool,
    /// The maximum number of locks to list.
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=MAX_LISTED))]
    pub(crate) limit: u32,
}
