//! The command handlers, one file per command.

mod add_action;
mod add_branch;
mod amend_branch;
mod amend_keyed;
mod begin;
mod begin_keyed;
mod bind_resource;
mod blocked;
mod branch_done;
mod check_locks;
mod claim_key;
mod commit;
mod configure_subscription;
mod doom_branch;
mod drop_message;
mod end_action;
mod end_lease;
mod expect_relay;
mod expire;
mod finish_branch;
mod forget_resource;
mod hold_branch;
mod lease_worker;
mod limit_branches;
mod name_action;
mod name_client;
mod note_rewind;
mod place_database;
mod prepare_message;
mod publish;
mod raise_level;
mod register_branch;
mod remove_subscription;
mod repair;
mod roll_back;
mod set_proof_key;
mod start_saga;
mod stop_keyed;
mod subscribe;
mod take_lock;
mod take_numbers;
mod take_office;
mod trace;
mod waive_proof;
mod withdraw_branch;

// Logic shared by several handlers.
mod decide;
mod deliver;
mod free_worker;
mod lookup;
mod note;
mod one_phase;
mod phase_two;
mod pre_commit;
mod prepare_held;
mod request;
mod same_request;
mod size;
mod steps;
mod under_lock;
mod undo_conflicts;

use crate::{
    effect::Effects, id::WallTime, state::State, timeline::Happening, transaction::Transaction,
};

/// The context of a command handler: the state, the list of effects and the entry's wall time.
pub(crate) struct Context<'a> {
    pub(crate) state: &'a mut State,
    pub(crate) effects: &'a mut Effects,
    pub(crate) wall: WallTime,
    pub(crate) observer: &'a mut dyn FnMut(&Transaction, Happening<'_>),
}
