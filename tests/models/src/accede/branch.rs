//! Models a participant: its state, its in-flight messages, and the actions that the table in
//! `accede_core::alone` allows.

use accede_core::alone::{Knows, May, Phase, may};

use super::{Planted, log::Status};
use crate::rules::{Outcome, Party};

/// A participant and its branch.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Branch {
    pub(crate) is_up: bool,
    /// The participant's phase, which survives crashes.
    pub(crate) phase: Phase,
    /// Whether a vote request is in flight to the participant.
    pub(crate) asked: bool,
    /// Whether the participant's yes vote is in flight.
    pub(crate) yes: bool,
    /// Which of [`NOTIFICATIONS`] are in flight to the participant, as orders or as responses to
    /// its queries.
    news: [bool; NOTIFICATIONS.len()],
}

/// The notifications that can change a participant's phase.
pub(crate) const NOTIFICATIONS: [Knows; 3] =
    [Knows::PreCommitted, Knows::Committing, Knows::RollingBack];

impl Branch {
    pub(crate) fn new() -> Self {
        Self {
            is_up: true,
            phase: Phase::Working,
            asked: false,
            yes: false,
            news: [false; NOTIFICATIONS.len()],
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Committed | Phase::Aborted)
    }

    /// Returns the phase that the participant enters when it learns `knows`, or `None` if it stays
    /// in its phase.
    pub(crate) fn next_phase(&self, knows: Knows, planted: Planted) -> Option<Phase> {
        match may(self.phase, knows) {
            May::Ask if planted == Planted::AbortOnSilence => Some(Phase::Aborted),
            May::Ask if planted == Planted::CommitBeforePreCommit => Some(Phase::Committed),
            May::Choose | May::Abort => Some(Phase::Aborted),
            May::PreCommit => Some(Phase::PreCommitted),
            May::Commit => Some(Phase::Committed),
            May::Ask | May::Rest | May::Never => None,
        }
    }

    /// Returns the notifications in flight to the participant.
    pub(crate) fn news(&self) -> impl Iterator<Item = Knows> {
        NOTIFICATIONS
            .into_iter()
            .zip(self.news)
            .filter_map(|(news, in_flight)| in_flight.then_some(news))
    }

    /// Whether a notification in flight contradicts the participant's phase, such as a commit for a
    /// participant that has aborted.
    pub(crate) fn is_contradicted(&self) -> bool {
        self.news().any(|news| may(self.phase, news) == May::Never)
    }

    /// Sends the transaction's status to the participant. Messages that it would ignore are
    /// dropped, since their delivery would change nothing.
    pub(crate) fn notify(&mut self, status: Status) {
        match status {
            Status::Active => {}
            Status::Preparing => self.asked = self.phase == Phase::Working,
            Status::PreCommitted => self.news[0] = true,
            Status::Committing => self.news[1] = true,
            Status::RollingBack => self.news[2] = true,
        }
        self.drop_useless();
    }

    pub(crate) fn enter_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.asked = false;
        self.drop_useless();
    }

    /// Drops the notifications in flight that would have no effect. Those that contradict the
    /// participant's phase are kept, so that `is_contradicted` finds them.
    fn drop_useless(&mut self) {
        for (in_flight, news) in self.news.iter_mut().zip(NOTIFICATIONS) {
            *in_flight &= match may(self.phase, news) {
                May::Rest => false,
                // Drop a commit notification for a pre-committed participant, which commits on its
                // own timeout anyway.
                May::Commit => self.phase != Phase::PreCommitted,
                May::Choose | May::Abort | May::Ask | May::PreCommit | May::Never => true,
            };
        }
    }

    pub(crate) fn lose_messages(&mut self) {
        (self.asked, self.yes, self.news) = (false, false, [false; NOTIFICATIONS.len()]);
    }

    pub(crate) fn party(&self) -> Party {
        Party {
            decided: match self.phase {
                Phase::Committed => Some(Outcome::Committed),
                Phase::Aborted => Some(Outcome::Aborted),
                Phase::Working | Phase::Prepared | Phase::PreCommitted => None,
            },
            voted_yes: self.phase != Phase::Working,
        }
    }

    pub(crate) fn describe(&self) -> String {
        let down = if self.is_up { "" } else { ", down" };
        format!("{:?}{down}", self.phase)
    }
}
