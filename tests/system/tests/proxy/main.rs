//! Tests `accede proxy` as a process, with a real coordinator and real databases.

mod bank;
mod bouncer;
mod branches;
mod client;
mod commit_responses;
mod dev;
mod fixture;
mod held;
mod isolation;
mod login;
mod messages;
mod migrations;
mod mysql;
mod operation;
mod ordinary;
mod plain;
mod races;
mod route;
mod schema;
mod servers;
mod skipped;
mod stale;
mod tls;
mod tripwire;
mod uncaptured;
mod xa;
