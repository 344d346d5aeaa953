//! The listeners for Seata's and DTM's clients.

pub(crate) mod dtm;
pub(crate) mod port;
pub(crate) mod registries;
pub(crate) mod seata;
pub(crate) mod side_thread;
