//! Tests `accede proxy` as a process, with a real coordinator and a real PostgreSQL.

mod bouncer;
mod branches;
mod client;
mod fixture;
mod isolation;
mod login;
mod migrations;
mod operation;
mod plain;
mod races;
mod schema;
mod tripwire;
mod xa;
