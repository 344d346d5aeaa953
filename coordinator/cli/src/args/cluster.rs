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
their data: they would be a second coordinator of the same databases. On a single node, this accepts
the loss of a damaged last write.

Example:
  accede cluster recover --config /etc/accede.toml --by on-call --reason 'two disks are lost'")]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) place: DataDir,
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
The data directory must be empty or absent. In a cluster, restore one member only, and start the
others with empty directories.

Examples:
  accede restore /backups/accede.snap --config /etc/accede.toml
  accede restore /backups/accede.snap --data-dir /var/lib/accede/data")]
pub(crate) struct Restore {
    /// What `accede backup` has written.
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) place: DataDir,
}

/// Where the daemon keeps its data, said as for `serve`.
#[derive(Debug, Args)]
pub(crate) struct DataDir {
    /// The daemon's data directory; otherwise ACCEDE_DATA_DIR, or data_dir in the configuration file.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The daemon's configuration file.
    #[arg(long, value_name = "FILE", env = "ACCEDE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
}
