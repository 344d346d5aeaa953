//! Internal to `accede-testkit`: runs actions without an agent and finishes them on the kit's
//! command. This module has no stability guarantees.

use std::{fmt, sync::Arc};

use accede_proto::{
    Xid,
    v1::{MessageDelivery, StepOrder},
};
use accede_rules::three_phase::Knows;
use bytes::Bytes;
use prost::Message as _;

use crate::{
    AtPool, Error, Registrar,
    engine::{
        phase_two::finish::{BranchKey, Ended, Job, PhaseTwoError, UndoPolicy},
        tables::messages::outgoing::Message,
    },
    mariadb,
    modes::{
        message::Subscriber,
        pools::Pools,
        saga::SagaAction,
        served::{Finish, Receive, StepRunner},
        tcc::Tcc,
        three_phase,
    },
    sqlite,
};

/// The resource name of the database in a [`Place`].
const NAME: &str = "testkit";

/// The database pool, if any, that stores an action's fences.
#[derive(Clone)]
pub enum Place {
    /// In PostgreSQL.
    Postgres(AtPool),
    /// In MariaDB.
    MariaDb(mariadb::AtPool),
    /// In SQLite.
    Sqlite(sqlite::AtPool),
    /// The action has no fences.
    Nowhere,
}

impl Place {
    fn pools(&self) -> Pools {
        let mut pools = Pools::default();
        match self {
            Self::Postgres(pool) => pools.insert(NAME, pool.clone()),
            Self::MariaDb(pool) => pools.insert(NAME, pool.clone()),
            Self::Sqlite(pool) => pools.insert(NAME, pool.clone()),
            Self::Nowhere => {}
        }
        pools
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Postgres(_) => "PostgreSQL",
            Self::MariaDb(_) => "MariaDB",
            Self::Sqlite(_) => "SQLite",
            Self::Nowhere => "no database",
        })
    }
}

/// What to do with a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Commit the branch.
    Commit,
    /// Notify the branch that the commit is decided. 3PC only.
    PreCommit,
    /// Roll the branch back.
    RollBack {
        /// Whether the branch's try reported that it took effect.
        was_done: bool,
    },
}

/// The result of a phase-two order that succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Done {
    /// The branch needs no further orders.
    Finished,
    /// The branch has recorded that the commit is decided.
    PreCommitted,
}

/// The error of a phase-two order: why the branch is not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// A transient failure, which the coordinator would retry.
    Passing(String),
    /// A permanent failure, which would leave the branch stuck.
    Stuck(String),
}

/// An action whose branches the kit can finish.
#[derive(Clone)]
pub struct Participant(Arc<dyn Finish>);

impl fmt::Debug for Participant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Participant").finish()
    }
}

/// An action that a test calls.
pub enum Callable<A, E, O> {
    /// A TCC action.
    Tcc(Tcc<A, E, O>),
    /// A 3PC participant.
    ThreePhase(three_phase::Participant<A, E, O>),
}

impl<A, E, O> fmt::Debug for Callable<A, E, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcc(action) => action.fmt(f),
            Self::ThreePhase(participant) => participant.fmt(f),
        }
    }
}

impl<A: 'static, E: From<Error> + 'static, O: 'static> Callable<A, E, O> {
    /// The action's name.
    #[must_use]
    pub fn resource(&self) -> &str {
        match self {
            Self::Tcc(action) => action.resource(),
            Self::ThreePhase(participant) => participant.resource(),
        }
    }

    /// Calls the action in a transaction.
    ///
    /// # Errors
    /// The same as the action's own `call_in`.
    pub async fn call_in(&self, xid: Xid, arguments: A) -> Result<O, E> {
        match self {
            Self::Tcc(action) => action.call_in(xid, arguments).await,
            Self::ThreePhase(participant) => participant.call_in(xid, arguments).await,
        }
    }
}

/// Binds an action to its database and a coordinator. An action can be bound only once.
///
/// # Errors
/// [`Error::Configuration`] if it is already bound, or its handlers use another kind of database.
pub fn bind<A, E, O>(
    action: &Callable<A, E, O>,
    place: &Place,
    registrar: Arc<dyn Registrar>,
) -> Result<Participant, Error>
where
    A: 'static,
    E: From<Error> + 'static,
    O: 'static,
{
    let pools = place.pools();
    let database = (!matches!(place, Place::Nowhere)).then_some(NAME);
    let unbound = match action {
        Callable::Tcc(action) => action.unbound(),
        Callable::ThreePhase(participant) => participant.unbound(),
    };
    let bound = unbound.bind(&pools, database, registrar)?;
    Ok(Participant(bound))
}

impl Participant {
    /// Finishes a branch, as an order from the coordinator would.
    ///
    /// # Errors
    /// The failure that the agent would report to the coordinator.
    pub async fn finish(
        &self,
        xid: Xid,
        branch: u32,
        end: End,
        payload: &[u8],
    ) -> Result<Done, Trouble> {
        let job = match end {
            End::Commit => Job::Commit,
            End::PreCommit => Job::PreCommit,
            End::RollBack { was_done } => Job::RollBack {
                was_done,
                policy: UndoPolicy::Check,
            },
        };
        let key = BranchKey { xid, branch };
        let finished = self.0.finish(key, job, payload).await;
        match finished.map_err(to_kit_error)? {
            Ended::PreCommitted => Ok(Done::PreCommitted),
            // Only saga steps and XA branches return `Ran`, `Refused` or `Prepared`, so these do
            // not occur here.
            Ended::Finished | Ended::Ran(_) | Ended::Refused(_) | Ended::Prepared => {
                Ok(Done::Finished)
            }
        }
    }

    /// Makes a 3PC participant act as it does after a timeout.
    ///
    /// # Errors
    /// The failure that its agent would log.
    pub async fn hear_nothing(&self, xid: Xid, branch: u32, payload: &[u8]) -> Result<(), Trouble> {
        let key = BranchKey { xid, branch };
        let done = self
            .0
            .resolve_without_order(key, Knows::Silence, payload)
            .await;
        done.map(drop).map_err(to_kit_error)
    }
}

/// A saga step that the kit can run and compensate.
#[derive(Clone)]
pub struct Step(Arc<dyn StepRunner>);

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Step").finish()
    }
}

/// The outcome of a step that did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepEnd {
    /// The step succeeded with this result.
    Ran(Bytes),
    /// The step was refused and had no effect.
    Refused(String),
}

/// Binds a step to its database. A step can be bound only once.
///
/// # Errors
/// [`Error::Configuration`] if it is already bound, or its handlers use another kind of database.
pub fn bind_step(action: &SagaAction, place: &Place) -> Result<Step, Error> {
    if matches!(place, Place::Nowhere) {
        let resource = action.resource();
        return Err(Error::Configuration(format!(
            "the step {resource:?} requires a database: create the kit with one; a service \
             without a database participates through a callback"
        )));
    }
    let bound = action.unbound().bind(&place.pools(), NAME)?;
    Ok(Step(bound))
}

impl Step {
    /// Runs the step, as an order from the coordinator would.
    ///
    /// # Errors
    /// The failure that the agent would report to the coordinator.
    pub async fn run(
        &self,
        xid: Xid,
        branch: u32,
        input: &[u8],
        order: &StepOrder,
    ) -> Result<StepEnd, Trouble> {
        let ran = self.0.run(BranchKey { xid, branch }, input, order).await;
        match ran.map_err(to_kit_error)? {
            Ended::Ran(result) => Ok(StepEnd::Ran(result)),
            Ended::Refused(reason) => Ok(StepEnd::Refused(reason)),
            // A saga step never returns these results.
            other @ (Ended::Finished | Ended::PreCommitted | Ended::Prepared) => {
                Err(Trouble::Passing(format!("{other:?}")))
            }
        }
    }

    /// Compensates the step, as an order from the coordinator would.
    ///
    /// # Errors
    /// The failure that the agent would report to the coordinator.
    pub async fn compensate(
        &self,
        xid: Xid,
        branch: u32,
        was_done: bool,
        input: &[u8],
        order: &StepOrder,
    ) -> Result<(), Trouble> {
        let undo = (was_done, UndoPolicy::Check);
        let key = BranchKey { xid, branch };
        let compensated = self.0.compensate(key, undo, input, order).await;
        compensated.map_err(to_kit_error)
    }
}

/// A subscriber that the kit can deliver messages to.
pub struct Recipient(Arc<dyn Receive>);

impl fmt::Debug for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Recipient").field(&self.0.topic()).finish()
    }
}

impl Recipient {
    /// Binds a subscriber to its database. A subscriber can be bound only once.
    ///
    /// # Errors
    /// [`Error::Configuration`] if it is already bound, or its handler uses another kind of
    /// database.
    pub fn bind(subscriber: &Subscriber, place: &Place) -> Result<Self, Error> {
        subscriber.unbound().bind(&place.pools(), NAME).map(Self)
    }

    /// Delivers a message.
    ///
    /// # Errors
    /// The failure that the agent would report to the coordinator.
    pub async fn receive(&self, message: &Message) -> Result<(), Trouble> {
        let payload = MessageDelivery::from(message.clone().into_wire()).encode_to_vec();
        self.0.receive(None, &payload).await.map_err(to_kit_error)
    }
}

/// Polls a future up to `times` times and returns its output, or `None` if it has not finished. A
/// borrowed future is left as it is; an owned one is dropped.
pub async fn polled<F: Future>(times: usize, future: F) -> Option<F::Output> {
    crate::cancel_points::polled(times, future).await
}

/// Inside [`polled`], returns `None` as soon as a handler has returned in this future, which is
/// before the handler's local transaction commits.
pub async fn until_handler_returns<F: Future>(future: F) -> Option<F::Output> {
    crate::cancel_points::until_handler_returns(future).await
}

fn to_kit_error(error: PhaseTwoError) -> Trouble {
    match error {
        PhaseTwoError::Stuck { reason, .. } => Trouble::Stuck(reason),
        passing => Trouble::Passing(passing.to_string()),
    }
}
