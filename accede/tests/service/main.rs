//! Tests services that use the crate as its users do, with a real daemon and real databases.

mod databases;
mod error_types;
mod handlers;
mod ordinary;
mod process;
mod support;
mod testing;
mod transactions;
mod unmarked;
