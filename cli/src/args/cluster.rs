//! `accede cluster …` and `accede restore`.

use std::path::PathBuf;

use accede_server::MemberName;
use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};

/// What to do with the members.
#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Show who leads, who is missing and why. It works without a majority, too.
    Status,
    /// Let another member lead.
    #[command(after_help = "Example:\n  accede cluster transfer tc-2.shop.internal")]
    Transfer {
        /// The next leader; otherwise the member that has come furthest.
        name: Option<MemberName>,
    },
    /// Give the place of a member to a new one with another name.
    #[command(after_help = "\
First start the new member with an empty data directory and the new list of members. A new member
with the same name needs no command.

Example:
  accede cluster replace tc-2.shop.internal tc-4.shop.internal")]
    Replace {
        /// The member that goes.
        name: MemberName,
        /// The member that comes.
        successor: MemberName,
    },
    /// Take a member out of the cluster. Its process ends.
    #[command(after_help = "Example:\n  accede cluster remove tc-5.shop.internal")]
    Remove {
        /// The member.
        name: MemberName,
    },
    /// Let one stopped member go on alone, when the majority is lost for good.
    Recover(Recover),
}

/// `cluster recover`.
#[derive(Debug, Args)]
#[command(after_help = "\
Decisions that had not reached this member are lost. Make sure that the others cannot come back with
their data: they would be a second coordinator of the same databases.

Example:
  accede cluster recover --data-dir /var/lib/accede --by on-call --reason 'two disks are lost'")]
pub(crate) struct Recover {
    /// The member's data directory.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data_dir: PathBuf,
    /// Who does it; noted in the file RECOVERIES there.
    #[arg(long, value_name = "WHO", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) by: String,
    /// Why.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) reason: String,
}

/// `restore`.
#[derive(Debug, Args)]
#[command(after_help = "\
In a cluster, restore one member only, and start the others with empty directories.

Example:
  accede restore /backups/accede.snap --data-dir /var/lib/accede")]
pub(crate) struct Restore {
    /// What `accede backup` has written.
    pub(crate) file: PathBuf,
    /// An empty directory; created if absent.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data_dir: PathBuf,
}
