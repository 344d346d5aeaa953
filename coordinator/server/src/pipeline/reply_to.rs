//! The destination of a response.

use tokio::sync::oneshot;

use crate::{
    dispatch::sessions::{BranchCall, TransactionCall},
    wire::submit_error::Answer,
};

/// The caller of a command. A reply to a caller that has disconnected is dropped.
pub(crate) enum ReplyTo {
    /// No reply is needed.
    Nobody,
    /// The reply goes to a unary call.
    Once(oneshot::Sender<Answer>),
    /// The reply goes to a transaction manager's session.
    Transactions(TransactionCall),
    /// The reply goes to a resource manager's session.
    Branches(BranchCall),
}

impl ReplyTo {
    /// Sends the reply without blocking.
    pub(crate) fn answer(self, answer: Answer) {
        match self {
            Self::Nobody => {}
            // It is not an error if the caller has disconnected.
            Self::Once(once) => drop(once.send(answer)),
            Self::Transactions(call) => call.answer(answer),
            Self::Branches(call) => call.answer(answer),
        }
    }

    /// Whether the caller has disconnected.
    pub(crate) fn is_gone(&self) -> bool {
        match self {
            Self::Nobody => true,
            Self::Once(once) => once.is_closed(),
            Self::Transactions(call) => call.session.output.is_closed(),
            Self::Branches(call) => call.session.output.is_closed(),
        }
    }
}
