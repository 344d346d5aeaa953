//! Integration tests of the daemon, over real sockets and with a real data directory.

mod bad_input;
mod clients;
mod messages;
mod modes;
mod names;
mod one_phase;
mod orders;
mod plain;
mod row_locks;
mod slow_disk;
mod support;
mod web_pages;
mod whole;
