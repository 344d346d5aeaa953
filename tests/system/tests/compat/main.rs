//! Runs the Seata and DTM client libraries against a real daemon and checks the final database
//! contents.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod dtm;
mod fixture;
mod program;
mod seata;
mod sql;

use std::time::Duration;

/// Seata's clients may take over a minute to reconnect.
const SOON: Duration = Duration::from_secs(150);
