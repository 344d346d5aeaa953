//! Seata's own libraries at a real daemon. What counts is what the databases hold in the end.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod frames;
mod ground;
mod java;
mod on_java;

use std::time::Duration;

/// Seata's clients may take over a minute to connect again.
const SOON: Duration = Duration::from_secs(150);
