//! Tests `--mode held`, in which all statements of an XID share one open transaction.
//!
//! No database here has the capture, and the service's role is no superuser.

mod bank;
mod cases;
mod commit;
mod leaks;
mod limits;
mod memory;
mod modes;
mod programs;
mod protocol;
mod reads;
mod replicas;
mod script;
mod service;
mod waits;
