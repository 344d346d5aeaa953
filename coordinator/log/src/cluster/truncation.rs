//! Restricts voting for a member that truncated its log at startup.
//!
//! Such a member may have lost entries that it acknowledged, so its vote could elect a leader that
//! lacks them:
//!
//! 1. The leader and this member have a commit on disk; the third member lags.
//! 2. Both crash, and this member's copy is damaged.
//! 3. This member elects the third member, which overwrites the former leader's intact copy.
//!
//! It therefore votes, even for itself, only while all voters are reachable, and only for a log
//! that is at least as up to date as each of theirs. This still allows an election after all
//! members lose power. The restriction ends once the member has caught up.

use tokio::time::sleep;

use super::Member;
use super::limits::LOOK;
use super::wire::{Hello, Request, RequestBody};

/// The status text of a member whose voting is restricted because it truncated its log at startup.
/// Operators and other members see it.
pub(super) const VOTING_RESTRICTED: &str = "it truncated the end of its log; until it has caught up with a leader, it votes only while \
 all voters are reachable";

impl Member {
    /// Returns whether `request` is a vote request that this member must neither send nor grant,
    /// because it truncated its log at startup and may have lost acknowledged entries.
    pub(super) fn abstains_from(&self, request: &Request) -> bool {
        if !matches!(request.body, Some(RequestBody::Elect(_))) || !self.hello().is_truncated {
            return false;
        }
        let reachable = self.reachable();
        let is_covered = |voter| {
            reachable
                .get(voter)
                .is_some_and(|hello| hello.last <= request.last)
        };
        !self.view().voters.iter().flatten().all(is_covered)
    }

    /// Lets a member that truncated its log at startup vote normally again, once it has every entry
    /// of a current leader. Those include all entries that the member may have lost.
    pub(super) async fn catch_up_after_truncation(self) {
        if !self.hello().is_truncated {
            return;
        }
        tracing::warn!("this member may be missing entries: {VOTING_RESTRICTED}");
        loop {
            let own = self.hello();
            let is_matched = |leader: &Hello| {
                let is_current = !leader.leads.is_empty() && leader.term >= own.term;
                is_current && own.last >= leader.last && own.applied >= leader.applied
            };
            if self.reachable().values().any(is_matched) {
                break;
            }
            sleep(LOOK).await;
        }
        // If clearing the truncation flag fails, the log has stopped and reports the cause itself.
        if let Ok(replica) = self.replica()
            && replica.caught_up().await.is_ok()
        {
            tracing::info!("this member has caught up with the leader and votes normally again");
        }
    }
}
