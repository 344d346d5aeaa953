//! Applies log entries, which is the only way that the state changes.

use crate::{
    command::{Command, Entry},
    effect::Effects,
    handle::Context,
    reply::Reply,
    state::State,
    timeline::Happening,
    transaction::Transaction,
};

impl State {
    /// Applies a committed entry, appends its side effects to `effects` and returns the reply.
    /// Entries must be applied in log order.
    ///
    /// # Panics
    /// If an invariant of the state machine is violated. That is a bug, and continuing could cause
    /// a partial commit.
    pub fn apply(&mut self, entry: Entry, effects: &mut Effects) -> Reply {
        self.apply_observed(entry, effects, &mut |_, _| ())
    }

    /// Like [`State::apply`], but also reports transaction events to `observer`.
    ///
    /// # Panics
    /// See [`State::apply`].
    pub fn apply_observed(
        &mut self,
        entry: Entry,
        effects: &mut Effects,
        observer: &mut dyn FnMut(&Transaction, Happening<'_>),
    ) -> Reply {
        // Clamp an earlier timestamp instead of rejecting it: an entry that cannot be applied would
        // stop every replica, and again after each restart.
        self.now = self.now.max(entry.at);
        let mut cx = Context {
            state: self,
            effects,
            wall: entry.wall,
            observer,
        };
        let reply = match entry.command {
            Command::TakeOffice(c) => cx.take_office(&c, entry.index),
            Command::RaiseLevel(level) => cx.raise_level(level),
            Command::LeaseWorker(c) => cx.lease_worker(&c),
            Command::EndLease(c) => cx.end_lease(&c),
            Command::Begin(c) => cx.begin(&c),
            Command::BindResource(c) => cx.bind_resource(&c),
            Command::NameAction(c) => cx.name_action(&c),
            Command::ForgetResource(c) => cx.forget_resource(&c),
            Command::RegisterBranch(c) => cx.register_branch(c, None),
            Command::RegisterOwned(c) => cx.register_branch(c.register, Some(c.application)),
            Command::HoldBranch(c) => cx.hold_branch(c),
            Command::CheckLocks(c) => cx.check_locks(c),
            Command::BranchDone(c) => cx.branch_done(&c),
            Command::WithdrawBranch(c) => cx.withdraw_branch(&c),
            Command::DoomBranch(c) => cx.doom_branch(&c),
            Command::Blocked(c) => cx.blocked(c),
            Command::Commit(c) => cx.commit(&c),
            Command::RollBack(c) => cx.roll_back(&c),
            Command::FinishBranch(c) => cx.finish_branch(&c),
            Command::Expire => cx.expire(),
            Command::Repair(c) => cx.repair(&c),
            Command::StartSaga(c) => cx.start_saga(c),
            Command::Subscribe(c) => cx.subscribe(&c),
            Command::Publish(c) => cx.publish(c),
            Command::RemoveSubscription(c) => cx.remove_subscription(&c),
            Command::SubscribeUrl(c) => cx.subscribe_url(&c),
            Command::PrepareMessage(c) => cx.prepare_message(c),
            Command::AmendBranch(c) => cx.amend_branch(c),
            Command::BeginKeyed(c) => cx.begin_keyed(*c),
            Command::AmendKeyed(c) => cx.amend_keyed(c),
            Command::AddAction(c) => cx.add_action(c),
            Command::EndAction(c) => cx.end_action(c),
            Command::AddBranch(c) => cx.add_branch(c),
            Command::BeginUnderLock(c) => cx.begin_under_lock(c),
            Command::TakeLock(c) => cx.take_lock(&c),
            Command::RenewLock(c) => cx.renew_lock(&c),
            Command::ClaimKey(c) => cx.claim_key(c),
            Command::CommitWithResult(c) => cx.commit_with_result(c),
            Command::LeaseForIds(process) => cx.lease_for_ids(process),
            Command::TakeNumbers(c) => cx.take_numbers(c),
            Command::PlaceDatabase(database, place) => cx.place_database(database, *place),
            Command::NameClient(xid, client) => cx.name_client(xid, client),
            Command::NoteRewind(epoch) => cx.note_rewind(epoch),
            Command::SetProofKey(key) => cx.set_proof_key(key),
            Command::WaiveProof(xid) => cx.waive_proof(xid),
            Command::Trace(c) => cx.trace(&c),
            Command::DropMessage(c) => cx.drop_message(c),
            Command::ConfigureSubscription(c) => cx.configure_subscription(&c),
            Command::ExpectRelay(database) => cx.expect_relay(database),
            Command::LimitBranches(max_count) => cx.limit_branches(max_count),
            Command::StopKeyed(c) => cx.stop_keyed(c),
        };
        if self.ranges_follow_the_clock() {
            self.last_wall = Some(entry.wall);
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TakeOffice, Timestamp, WallTime};

    #[test]
    fn entry_with_earlier_timestamp_does_not_move_time_back() {
        let mut state = State::new();
        for (index, at) in [(1, 1050), (2, 1001)] {
            let entry = Entry {
                index,
                at: Timestamp(at),
                wall: WallTime(0),
                command: Command::TakeOffice(TakeOffice::default()),
            };
            state.apply(entry, &mut Effects::new());
        }
        assert_eq!((state.now(), state.epoch().0), (Timestamp(1050), 2));
    }
}
