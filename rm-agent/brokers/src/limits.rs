//! Bounds and times of the connections to brokers.

use std::time::Duration;

/// How long a broker may take to connect, to confirm messages or to hand them out.
pub const ANSWER: Duration = Duration::from_secs(20);
/// How long a broker may take to answer a single request.
pub const REQUEST: Duration = Duration::from_secs(5);
/// How long a receiver waits for messages before it says that there are none.
pub const RECEIVE_WAIT: Duration = Duration::from_millis(500);
/// Maximum number of messages that are received at once.
pub const RECEIVE_BATCH: usize = 256;
/// How long after its confirmation NATS may lose a message: it forces its writes every two minutes.
pub const NATS_SETTLES: Duration = Duration::from_secs(130);
/// How long after its confirmation Redis may lose a message: Linux writes files back within about half a
/// minute, and a primary drops a replica that is silent for a minute.
pub const REDIS_SETTLES: Duration = Duration::from_secs(60);
