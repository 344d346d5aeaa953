//! The properties that must hold in every state of every protocol.

/// How a transaction ends for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Outcome {
    Committed,
    Aborted,
}

/// A node's vote and outcome, which are all that the safety checks need. Once a node has decided,
/// it must never decide otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Party {
    pub(crate) decided: Option<Outcome>,
    /// Whether the node voted to commit.
    pub(crate) voted_yes: bool,
}

/// A violation that the search can find, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    /// A partial commit: one participant commits and another aborts. The search stops here.
    Tear,
    /// A participant commits although another has not voted yes.
    UnvotedCommit,
    /// A decision is revoked.
    Reversal,
    /// A node receives a message that the protocol considers impossible in the node's phase.
    Contradiction,
    /// A running node can never decide unless nodes that are down recover.
    Blocked,
}

impl Finding {
    /// Returns the name shown in tables.
    #[must_use]
    pub fn name(found: Option<Self>) -> &'static str {
        match found {
            None => "nothing",
            Some(Self::Tear) => "partial commit",
            Some(Self::UnvotedCommit) => "unvoted commit",
            Some(Self::Reversal) => "reversal",
            Some(Self::Contradiction) => "contradiction",
            Some(Self::Blocked) => "blocked",
        }
    }
}

/// Returns the property that a single state violates, if any.
pub(crate) fn broken(parties: &[Party]) -> Option<Finding> {
    let any = |outcome| parties.iter().any(|p| p.decided == Some(outcome));
    if !any(Outcome::Committed) {
        None
    } else if any(Outcome::Aborted) {
        Some(Finding::Tear)
    } else if parties.iter().any(|p| !p.voted_yes) {
        Some(Finding::UnvotedCommit)
    } else {
        None
    }
}

/// Whether a step from `before` to `after` revokes a decision.
pub(crate) fn reverses(before: &[Party], after: &[Party]) -> bool {
    let mut pairs = before.iter().zip(after);
    pairs.any(|(old, new)| old.decided.is_some() && new.decided != old.decided)
}
