//! Accede's own tables in the application's database: fences, messages and leases.

mod answers;
pub(crate) mod fence;
pub(crate) mod lease;
pub(crate) mod messages;
pub(crate) mod own_tables;
