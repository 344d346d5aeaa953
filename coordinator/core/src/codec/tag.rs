//! The first byte of each command. Never renumbered, never reused.

/// Read only: from before the leader's settings stood in it.
pub(super) const TAKE_OFFICE_BARE: u8 = 1;
pub(super) const LEASE_WORKER: u8 = 2;
pub(super) const END_LEASE: u8 = 3;
pub(super) const BEGIN: u8 = 4;
pub(super) const BIND_RESOURCE: u8 = 5;
pub(super) const REGISTER_BRANCH: u8 = 6;
pub(super) const CHECK_LOCKS: u8 = 7;
pub(super) const BRANCH_DONE: u8 = 8;
pub(super) const WITHDRAW_BRANCH: u8 = 9;
pub(super) const DOOM_BRANCH: u8 = 10;
pub(super) const COMMIT: u8 = 11;
pub(super) const ROLL_BACK: u8 = 12;
pub(super) const FINISH_BRANCH: u8 = 13;
pub(super) const EXPIRE: u8 = 14;
pub(super) const REPAIR: u8 = 15;
pub(super) const BLOCKED: u8 = 16;
pub(super) const TAKE_OFFICE: u8 = 17;
pub(super) const NAME_ACTION: u8 = 18;
pub(super) const START_SAGA: u8 = 19;
pub(super) const FORGET_RESOURCE: u8 = 20;
pub(super) const SUBSCRIBE: u8 = 21;
pub(super) const PUBLISH: u8 = 22;
pub(super) const REMOVE_SUBSCRIPTION: u8 = 23;
pub(super) const SUBSCRIBE_URL: u8 = 24;
pub(super) const PREPARE_MESSAGE: u8 = 25;
pub(super) const DROP_MESSAGE: u8 = 26;
pub(super) const TRACE: u8 = 27;
pub(super) const AMEND_BRANCH: u8 = 28;
pub(super) const BEGIN_KEYED: u8 = 29;
pub(super) const ADD_BRANCH: u8 = 30;
