//! Tests this repository as a new user would use it, starting in an empty directory.

mod getting_started;
mod oldest_sqlx;
mod reader;
mod repository;
mod tutorials;
