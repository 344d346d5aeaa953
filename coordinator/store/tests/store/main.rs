//! Tests of the store on real servers. `ACCEDE_TEST_SERVER=mysql` runs MariaDB's on MySQL.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod contract;
mod fixture;
mod golden;
mod logged;
mod machine;
mod mariadb;
mod postgres;
mod setup;
mod trimming;
mod url;
