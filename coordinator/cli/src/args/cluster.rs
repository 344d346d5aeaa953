//! Defines the arguments of `accede cluster`.

use accede_server::MemberName;
use clap::Subcommand;

use super::Recover;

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
    /// Continue despite a possible loss, after the quorum is gone or the store's database failed over.
    Recover(Recover),
}
