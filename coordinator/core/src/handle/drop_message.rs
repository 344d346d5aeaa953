//! Drops a message's delivery to one subscription on an operator's request.
//!
//! The same entry notifies the sender, so the sender never compensates a message that will be
//! retried and never misses one that was dropped.

use super::size;
use crate::{
    command::{DropMessage, Repair, RepairVerb},
    handle::Context,
    mode::Mode,
    reply::{Rejection, Reply},
    status::BranchStatus,
};

impl Context<'_> {
    pub(crate) fn drop_message(&mut self, command: DropMessage) -> Reply {
        self.try_drop(command).unwrap_or_else(Reply::Refused)
    }

    fn try_drop(&mut self, command: DropMessage) -> Result<Reply, Rejection> {
        let DropMessage {
            xid,
            branch,
            by,
            reason,
            notice,
        } = command;
        size::check_operator(
            &by,
            &reason,
            "dropping a message requires an operator name and a reason",
        )?;
        let tolerates_outages = self.state.tolerates_outages();
        let delivery = self
            .known(xid)?
            .branch(branch)
            .filter(|found| found.mode == Mode::Message);
        let delivery = delivery.ok_or(Rejection::BranchUnknown)?;
        // While its subscriber is down, a delivery never becomes stuck, so a delivery that is
        // merely failing can be dropped too. An attempt in flight may still take effect, so the
        // sender can be asked to compensate only between attempts.
        let is_failing = tolerates_outages
            && delivery.status == BranchStatus::Finishing
            && delivery.problem.is_some()
            && (notice.is_none() || !delivery.is_ordered());
        if delivery.status != BranchStatus::Stuck && !is_failing {
            return Err(Rejection::NotStuck);
        }
        if let Some(notice) = notice {
            self.publish_one(*notice)?;
        }
        Ok(self.repair(&Repair {
            xid,
            branch: Some(branch),
            verb: RepairVerb::Skip,
            by,
            reason,
        }))
    }
}
