//! The coordinator's pure state machine, which turns commands into replies and effects.
//!
//! **This crate is internal to the `accede` binary, and is not an API for users.** Any release may
//! change it. Services use `accede-tm-client` and `accede-rm-agent`.
//!
//! It has no access to clocks, sockets, threads or randomness: the crate is `no_std`, and its hash
//! tables use a fixed hasher. The only source of time is [`Entry::at`].
//!
//! It is driven as follows:
//!
//! 1. The driver timestamps a command and appends it to the log as an [`Entry`].
//! 2. Every replica calls [`State::apply`] for every committed entry, in order.
//! 3. The leader returns the [`Reply`] to the caller and executes the [`Effects`]; other replicas
//!    discard both. The outcome of an effect returns as a new command.
//! 4. A new leader's first entry is [`Command::TakeOffice`]. Once that is applied, the leader calls
//!    [`State::resume`] for the outstanding effects. It executes no effect before then.
//! 5. When [`State::next_deadline`] has passed, the leader appends [`Command::Expire`] to the log.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod ahead;
pub mod alone;
mod apply;
mod backoff;
mod callback_action;
pub mod calls;
pub mod codec;
mod command;
mod deadline;
mod effect;
mod exhausted_workers;
mod handle;
mod hash;
mod held;
mod id;
mod keyed;
pub mod limits;
mod lock_mode;
mod loss;
mod mode;
mod named_lock;
mod once;
mod packed;
mod payload;
mod place;
#[cfg(feature = "planted-bugs")]
pub mod planted;
mod reply;
mod resources;
mod resume;
mod retention;
mod row_lock;
mod runs;
mod saga;
mod snapshot;
mod state;
mod status;
mod subscription;
#[cfg(test)]
mod tests;
mod timeline;
mod transaction;
mod transactions;
mod turn;
pub mod turn_queues;
mod worker;

pub use callback_action::{ActionDefinition, ActionEnd, AddAction, CallbackAction, EndAction};
pub use command::*;
pub use effect::{Action, Effect, Effects, Order};
pub use held::{Held, HoldBranch};
pub use id::*;
pub use keyed::{AddBranch, AmendKeyed, BeginKeyed, CalledBranch, Keyed, StopKeyed};
pub use lock_mode::*;
pub use mode::Mode;
pub use named_lock::{BeginUnderLock, LOCKS, RenewLock, Sharing, TakeLock};
pub use once::{Claim, ClaimKey, CommitWithResult};
pub use payload::Payload;
pub use place::Place;
pub use reply::*;
pub use retention::Retention;
pub use row_lock::TableId;
pub use saga::{OnTrouble, Saga, Step, StepOrder, StepOver, StepPlan, StepResult};
pub use state::{Counts, LockHolder, LockWaiter, RowLockStatus, State, WaitingRequest};
pub use status::{BranchStatus, Status};
pub use subscription::{DeliverySettings, Subscription};
pub use timeline::{After, BranchTimes, FailedAttempts, Happening, TraceParent};
pub use transaction::{Branch, RepairRecord, Transaction};
pub use transactions::Walk;
