//! Adds a callback branch, which the leader calls itself, to a keyed transaction.

use core::hash::Hasher as _;

use super::size;
use crate::{
    handle::Context,
    hash::Folded,
    id::{BranchId, Xid},
    keyed::{AddBranch, CalledBranch},
    limits::{MAX_PAYLOAD_BYTES, MAX_URL_BYTES},
    mode::Mode,
    reply::{Rejection, Reply},
    status::BranchEvent,
    transaction::{Answer, Branch, Request, make_room},
};

impl Context<'_> {
    pub(crate) fn add_branch(&mut self, command: AddBranch) -> Reply {
        self.try_add(command)
            .map_or_else(Reply::Refused, |()| Reply::Ok)
    }

    fn try_add(
        &mut self,
        AddBranch {
            xid,
            request,
            branch,
        }: AddBranch,
    ) -> Result<(), Rejection> {
        fits(&branch)?;
        let mut hash = Folded::default();
        hash.write(&branch.payload);
        let (content, has_room) = (
            hash.finish(),
            self.state.has_room_for(branch.payload.len() as u64),
        );
        let limit = self.state.branch_limit();
        let transaction = self.known(xid)?;
        if transaction.keyed.is_none() {
            return Err(Rejection::Malformed(
                "only a transaction with a key can have callback branches",
            ));
        }
        // Also for a repeat: its caller would go on to do the branch's work.
        if let Some(decision) = transaction.decision() {
            return Err(Rejection::AlreadyDecided(decision));
        }
        if transaction.commit_asked() {
            return Err(Rejection::CommitAsked);
        }
        if let Some(known) = transaction.request(request) {
            return (known.content == content)
                .then_some(())
                .ok_or(Rejection::DifferentContent);
        }
        limit.admits(transaction, 1)?;
        has_room?;
        let answer = Answer::Registered {
            branch: self.push_called(xid, branch),
            give_up_ms: 0,
            keep_open: false,
        };
        self.indexed(xid).requests.push(Request {
            id: request,
            content,
            answer,
        });
        self.prepare_what_is_open(xid);
        Ok(())
    }

    pub(super) fn push_called(
        &mut self,
        xid: Xid,
        CalledBranch {
            resource,
            mode,
            payload,
        }: CalledBranch,
    ) -> BranchId {
        self.state.payload_bytes += payload.len() as u64;
        let now = self.now();
        let transaction = self.indexed(xid);
        let id = BranchId(transaction.branches.len() as u32 + 1);
        let mut branch = Branch::new(id, resource, mode, payload, transaction.after(now));
        branch.was_done = true;
        branch.turn(BranchEvent::Done);
        make_room(&mut transaction.branches);
        transaction.branches.push(branch);
        self.note_done(xid, id);
        id
    }
}

pub(super) fn fits(branch: &CalledBranch) -> Result<(), Rejection> {
    size::check("a callback's URL", branch.resource.len(), MAX_URL_BYTES)?;
    size::check(
        "a branch's payload",
        branch.payload.len(),
        MAX_PAYLOAD_BYTES,
    )?;
    match branch.mode {
        Mode::Xa | Mode::Tcc | Mode::Saga => Ok(()),
        Mode::At | Mode::ThreePhase | Mode::Message | Mode::Lock => Err(Rejection::Malformed(
            "only XA, TCC and saga branches can be callbacks",
        )),
    }
}
