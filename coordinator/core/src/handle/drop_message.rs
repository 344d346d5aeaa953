//! An operator gives up a delivery. The sender hears of it in the same entry, so that it never
//! compensates a message that is tried again, and never misses one that is dropped.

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
        size::on_record(
            &by,
            &reason,
            "a request to drop a message must say who asks and why",
        )?;
        let delivery = self
            .known(xid)?
            .branch(branch)
            .filter(|found| found.mode == Mode::Message);
        if delivery.ok_or(Rejection::BranchUnknown)?.status != BranchStatus::Stuck {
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
