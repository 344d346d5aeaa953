//! The way of a command: from the queue through the log and the state machine to its reply.

pub(crate) mod driver;
pub(crate) mod endings;
pub(crate) mod machine;
pub(crate) mod queue;
pub(crate) mod reply_to;
