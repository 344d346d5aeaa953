//! Defines the arguments of `accede cluster` and `accede restore`.

use std::path::PathBuf;

use accede_server::MemberName;
use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};

/// The subcommands of `accede cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Cluster {
    /// Show the leader, and which members are missing and why. Works without a quorum.
    Status,
    /// Transfer leadership to another member.
    #[command(after_help = "Example:\n  accede cluster transfer tc-2.shop.internal")]
    Transfer {
        /// The next leader. Defaults to the most up-to-date member.
        name: Option<MemberName>,
    },
    /// Replace a member with a new one that has a different name.
    #[command(after_help = "\
First start the new member with an empty data directory and the new list of members. A replacement
with the same name does not need this command.

Example:
  accede cluster replace tc-2.shop.internal tc-4.shop.internal")]
    Replace {
        /// The member to remove.
        name: MemberName,
        /// The member to add.
        successor: MemberName,
    },
    /// Remove a member from the cluster. Its process exits.
    #[command(after_help = "Example:\n  accede cluster remove tc-5.shop.internal")]
    Remove {
        /// The member to remove.
        name: MemberName,
    },
    /// Let one stopped member continue alone, after the quorum is permanently lost.
    Recover(Recover),
}

/// The arguments of `accede cluster recover`.
#[derive(Debug, Args)]
#[command(after_help = "\
Decisions that had not reached this member are lost. Make sure that the others cannot come back with
their data: they would act as a second coordinator for the same databases. On a single node, this
command accepts the loss of a damaged last write. It ends with a pause of 15 s, in which lost leases
expire.

Example:
  accede cluster recover --config /etc/accede.toml --by on-call --reason 'two disks are lost'")]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) place: DataDir,
    /// The operator name to record in the data directory's RECOVERIES file.
    #[arg(long, value_name = "WHO", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) by: String,
    /// The reason to record.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) reason: String,
}

/// The arguments of `accede restore`.
#[derive(Debug, Args)]
#[command(after_help = "\
The data directory must be empty or absent. In a cluster, restore one member only, and start the
others with empty directories. The command ends with a pause of 15 s, in which lost leases expire.

Examples:
  accede restore /backups/accede.snap --config /etc/accede.toml
  accede restore /backups/accede.snap --data-dir /var/lib/accede/data
  gunzip <accede.snap.gz | accede restore - --check")]
pub(crate) struct Restore {
    /// A file written by `accede backup`, or `-` for stdin.
    pub(crate) file: PathBuf,
    /// Only verify that the backup is complete and undamaged.
    #[arg(long)]
    pub(crate) check: bool,
    #[command(flatten)]
    pub(crate) place: DataDir,
}

/// The flags that locate the daemon's data directory. They work like those of `accede serve`.
#[derive(Debug, Args)]
pub(crate) struct DataDir {
    /// The daemon's data directory. Defaults to ACCEDE_DATA_DIR, or data_dir in the configuration
    /// file.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The daemon's configuration file.
    #[arg(long, value_name = "FILE", env = "ACCEDE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
}
