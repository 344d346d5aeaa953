//! The decision table for a 3PC participant, shared by the agents, the simulator and the model, and
//! shown in docs/guides/three-phase.md.

use alloc::string::String;
use core::fmt::Write as _;

/// A participant's durable progress through 3PC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// The participant has not voted.
    Working,
    /// The participant voted yes and must be able to commit.
    Prepared,
    /// The participant has recorded the commit decision.
    PreCommitted,
    /// The participant has committed.
    Committed,
    /// The participant has aborted and released its reservation.
    Aborted,
}

/// What a participant knows about the transaction. Every variant except `Silence` comes from the
/// replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Knows {
    /// No coordinator responded in time.
    Silence,
    /// The transaction is undecided.
    Undecided,
    /// The commit is decided, and participants are being notified.
    PreCommitted,
    /// The commit is decided, and participants have been ordered to commit.
    Committing,
    /// The rollback is decided.
    RollingBack,
}

/// The action that a participant may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum May {
    /// Vote yes or no when asked, or abort unilaterally.
    Choose,
    /// Release the reservation.
    Abort,
    /// Query a coordinator node, resend the yes vote, and wait indefinitely.
    Ask,
    /// Durably record the commit decision.
    PreCommit,
    /// Commit the prepared work.
    Commit,
    /// There is nothing left to do.
    Rest,
    /// An impossible combination: change nothing and raise an alarm.
    Never,
}

impl Phase {
    /// Every phase of a participant.
    pub const ALL: [Self; 5] = [
        Self::Working,
        Self::Prepared,
        Self::PreCommitted,
        Self::Committed,
        Self::Aborted,
    ];

    /// Returns the row heading for the decision table.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Working => "not voted yet",
            Self::Prepared => "voted yes",
            Self::PreCommitted => "pre-committed",
            Self::Committed => "committed",
            Self::Aborted => "aborted",
        }
    }
}

impl Knows {
    /// Everything that a participant can know about the transaction.
    pub const ALL: [Self; 5] = [
        Self::Silence,
        Self::Undecided,
        Self::PreCommitted,
        Self::Committing,
        Self::RollingBack,
    ];

    /// Returns the column heading for the decision table.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Silence => "nothing (timeout)",
            Self::Undecided => "undecided",
            Self::PreCommitted => "PreCommitted",
            Self::Committing => "Committing",
            Self::RollingBack => "RollingBack",
        }
    }
}

impl May {
    fn text(self) -> &'static str {
        match self {
            Self::Choose => "vote when asked, or abort",
            Self::Abort => "abort",
            Self::Ask => "wait and query; never decide",
            Self::PreCommit => "pre-commit",
            Self::Commit => "commit",
            Self::Rest => "–",
            Self::Never => "impossible: alarm",
        }
    }
}

/// Returns what a participant may do, given its phase and what it knows.
#[must_use]
pub const fn may(phase: Phase, knows: Knows) -> May {
    match (phase, knows) {
        (Phase::Working, Knows::Silence | Knows::Undecided) => May::Choose,
        (Phase::Working, Knows::RollingBack) => May::Abort,
        // This cannot happen, because a commit decision needs this participant's yes vote.
        (Phase::Working, Knows::PreCommitted | Knows::Committing) => May::Never,

        // After voting yes, the participant must wait: a timeout does not reveal what the other
        // participants were told.
        (Phase::Prepared, Knows::Silence | Knows::Undecided) => May::Ask,
        (Phase::Prepared, Knows::PreCommitted) => May::PreCommit,
        (Phase::Prepared, Knows::Committing) => May::Commit,
        (Phase::Prepared, Knows::RollingBack) => May::Abort,

        // The commit is irrevocable, so "undecided" can only be a stale response.
        (Phase::PreCommitted, Knows::Silence | Knows::Undecided) => May::Commit,
        (Phase::PreCommitted, Knows::PreCommitted | Knows::Committing) => May::Commit,
        (Phase::PreCommitted, Knows::RollingBack) => May::Never,

        (Phase::Committed, Knows::Silence | Knows::Undecided) => May::Rest,
        (Phase::Committed, Knows::PreCommitted | Knows::Committing) => May::Rest,
        (Phase::Committed, Knows::RollingBack) => May::Never,

        (Phase::Aborted, Knows::Silence | Knows::Undecided | Knows::RollingBack) => May::Rest,
        (Phase::Aborted, Knows::PreCommitted | Knows::Committing) => May::Never,
    }
}

/// Renders the decision table for docs/guides/three-phase.md.
#[must_use]
pub fn alone_table() -> String {
    let mut table = String::from("| Participant state |");
    for knows in Knows::ALL {
        let _ = write!(table, " {} |", knows.text());
    }
    table += "\n|---|---|---|---|---|---|\n";
    for phase in Phase::ALL {
        let _ = write!(table, "| **{}** |", phase.text());
        for knows in Knows::ALL {
            let _ = write!(table, " {} |", may(phase, knows).text());
        }
        table.push('\n');
    }
    table
}
