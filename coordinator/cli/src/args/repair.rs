//! Defines the arguments of `accede tx repair`.

use accede_proto::v1::RepairVerb;
use clap::{Args, ValueEnum, builder::NonEmptyStringValueParser};

use super::{not_blank, user};
use crate::{failure::Failure, tx::TransactionRef};

/// The arguments of `accede tx repair`.
#[derive(Debug, Args)]
#[command(
    override_usage = "\
accede tx repair <XID> [--branch <N>] <VERB> --by <WHO> --reason <TEXT>
       accede tx repair --status stuck [--resource <NAME>] <VERB> [--yes] [--by <WHO>] [--reason <TEXT>]",
    after_help = "\
`accede tx why XID` shows which verbs apply. No repair reverses the transaction's decision.

With --status, the command counts the stuck branches and asks before it repairs them. --by then
defaults to $USER, and retry needs no --reason.

Examples:
  accede tx repair 000c1f40a2e00001 retry --by ann --reason 'the disk was replaced'
  accede tx repair 000c1f40a2e00001 --branch 2 accept --by ann --reason 'stock was recounted'
  accede tx repair --status stuck --resource stock-db retry"
)]
pub(crate) struct Repair {
    /// The transaction id: 16 hex digits, or dtm: followed by its gid. Omit it with --status.
    #[arg(value_name = "XID", value_parser = first_word)]
    first: FirstWord,
    /// The repair to perform.
    #[arg(required_unless_present = "status")]
    verb: Option<VerbArg>,
    /// Repair only this branch instead of all stuck ones.
    #[arg(long, value_name = "N", conflicts_with = "status",
          value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) branch: Option<u32>,
    /// Repair all transactions that have this status.
    #[arg(long, value_name = "STATUS", value_parser = ["stuck"])]
    status: Option<String>,
    /// Repair only the stuck branches on this database, action, subscription or URL.
    #[arg(long, value_name = "NAME", requires = "status", conflicts_with_all = ["branch", "verb"],
          value_parser = NonEmptyStringValueParser::new())]
    pub(crate) resource: Option<String>,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// The operator name to record.
    #[arg(long, value_name = "WHO", required_unless_present = "status", value_parser = not_blank)]
    by: Option<String>,
    /// The reason to record.
    #[arg(long, value_name = "TEXT", required_unless_present = "status", value_parser = not_blank)]
    reason: Option<String>,
}

/// Which transactions are repaired.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    One(TransactionRef),
    AllStuck,
}

impl Repair {
    /// # Errors
    /// The arguments contain neither an XID nor `--status`, or both.
    pub(crate) fn scope_and_verb(&self) -> Result<(Scope, RepairVerb), Failure> {
        match (self.first.clone(), self.verb, &self.status) {
            (FirstWord::Xid(xid), Some(verb), None) => Ok((Scope::One(xid), verb.into())),
            (FirstWord::Verb(verb), None, Some(_)) => Ok((Scope::AllStuck, verb.into())),
            _ => Err(Failure::usage(
                "give either an XID or --status stuck, and one verb",
            )),
        }
    }

    /// Returns the operator name and the reason to record.
    ///
    /// # Errors
    /// The verb is irreversible and no reason was given.
    pub(crate) fn record(&self, verb: RepairVerb) -> Result<(String, String), Failure> {
        let default = (verb == RepairVerb::Retry).then(|| "retried in bulk".to_owned());
        let reason = self.reason.clone().or(default);
        let missing = || Failure::usage("this repair cannot be taken back, so it needs a --reason");
        Ok((
            self.by.clone().unwrap_or_else(user),
            reason.ok_or_else(missing)?,
        ))
    }
}

/// The first positional argument of `tx repair`: an XID or, if that is omitted, the repair to
/// perform. One type covers both, because clap can skip an omitted positional argument only if no
/// flag comes between it and the next one.
#[derive(Clone, Debug)]
enum FirstWord {
    Xid(TransactionRef),
    Verb(VerbArg),
}

fn first_word(text: &str) -> Result<FirstWord, String> {
    let verb = VerbArg::from_str(text, false).map(FirstWord::Verb);
    verb.or_else(|_| text.parse::<TransactionRef>().map(FirstWord::Xid))
        .map_err(|error| format!("{error}; with --status, give retry, apply, accept or skip"))
}

/// The kinds of repair that `accede tx repair` can perform.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum VerbArg {
    /// Retry with a fresh retry budget.
    Retry,
    /// Undo the branch regardless of what its rows contain now.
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
