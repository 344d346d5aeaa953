//! Addresses and messages of the simulated processes. The commands and replies are the real ones.

use std::fmt;

use accede_core::{
    Command, DatabaseId, Decision, Order, ProcessId, Reply, Resource, Xid,
    alone::Standing,
    calls::{Admission, CallAttempt},
};

use crate::work::{Work, WorkError};

/// The network address of a process, which stays the same across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Address {
    Coordinator,
    Client(usize),
    Agent(usize),
    Operator,
    Sender,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Coordinator => "coordinator".to_owned(),
            Self::Client(number) => format!("client {number}"),
            Self::Agent(number) => format!("agent {number}"),
            Self::Operator => "operator".to_owned(),
            Self::Sender => "sender".to_owned(),
        };
        f.pad(&text)
    }
}

/// One run of a process, from its start to its crash. Messages to an earlier run are not delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) address: Address,
    pub(crate) incarnation: u32,
    /// The random id by which the coordinator knows this process until it restarts.
    pub(crate) process: ProcessId,
    /// The number of the process's current connection to the coordinator.
    pub(crate) session: u64,
}

/// A resource that an agent serves: a database with its id, or a named action, which has no id.
pub(crate) type ServedResource = (Resource, Option<DatabaseId>);

/// A request to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// A command to append to the log.
    Command(Command),
    /// The first frame of a client's connection, which requests a lease, and the highest XID whose
    /// begin is unacknowledged.
    Open(Command, Option<Xid>),
    /// A service asks whether it may run a call.
    StartCall(CallAttempt),
    /// A service has ended a call without an effect.
    ReleaseCall(CallAttempt),
    /// The first frame of an agent's connection.
    Attach(Vec<ServedResource>),
    /// The agent is still executing the order for this branch.
    InProgress(Xid, accede_core::BranchId),
    /// Asks which of these transactions have ended.
    Ended(Vec<Xid>),
    /// Asks for the state of these transactions, on behalf of 3PC participants.
    Standing(Vec<Xid>),
    /// Asks for this transaction's outcome.
    Outcome(Xid),
    /// Asks which transactions are stuck.
    Stuck,
}

/// A response from the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Reply(Reply),
    Attached,
    Call(Admission),
    /// The coordinator's queue is full, and the command was not logged.
    Overloaded,
    /// The coordinator does not know the request's result, so the caller must retry.
    Unknown,
    Ended(Vec<Xid>),
    Standing(Vec<Standing>),
    Outcome(Outcome),
    Stuck(Vec<Xid>),
}

/// The response to a query for a transaction's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Active,
    Decided(Decision),
    NotBegun,
    Forgotten,
}

/// A message on the simulated network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    Request {
        from: Peer,
        tag: u64,
        ask: Request,
    },
    Response {
        tag: u64,
        answer: Response,
    },
    Order(Order),
    /// A client asks an agent to run a branch of a transaction.
    Work {
        from: Peer,
        tag: u64,
        xid: Xid,
        work: Work,
    },
    Worked {
        tag: u64,
        result: Result<(), WorkError>,
    },
}

impl Message {
    /// Whether this is a request to begin a transaction. The network keeps such requests in order
    /// within one connection.
    pub(crate) fn is_begin(&self) -> bool {
        matches!(
            self,
            Self::Request {
                ask: Request::Command(Command::Begin(_) | Command::BeginUnderLock(_)),
                ..
            }
        )
    }
}
