//! The limits and timeouts of a session.

use std::time::Duration;

use tonic::transport::Endpoint;

/// Limits and timeouts of a [`Session`](super::Session). The defaults suit a coordinator in the
/// same data center.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// Maximum number of calls in flight. Further calls wait for a slot.
    pub open_calls: usize,
    /// Maximum number of unacknowledged deliveries. Further deliveries wait for a slot.
    pub open_deliveries: usize,
    /// Maximum number of queued frames that need no response. Further frames wait for a slot.
    pub queued_frames: usize,
    /// Maximum size of an encoded request, in bytes. The coordinator would close the stream on a
    /// larger one.
    pub frame_bytes: usize,
    /// Timeout for one connection attempt.
    pub connect: Duration,
    /// Timeout for the response to the opening frame.
    pub opening: Duration,
    /// Interval between keepalive pings on an idle connection.
    pub keep_alive_interval: Duration,
    /// How long to wait for the response to a ping before closing the connection.
    pub keep_alive_timeout: Duration,
    /// Backoff after all addresses have failed once. It doubles with each further round.
    pub backoff_first: Duration,
    /// Maximum backoff between rounds over all addresses.
    pub backoff_longest: Duration,
    /// A connection that ends sooner than this counts as a failed attempt. Otherwise, the client
    /// would reconnect without backoff to a coordinator that closes each connection immediately.
    pub stable_after: Duration,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self {
            open_calls: 8192,
            open_deliveries: 16_384,
            queued_frames: 16_384,
            // tonic's receivers refuse messages above 4 MiB; the rest is for the envelope.
            frame_bytes: 4 * 1024 * 1024 - 1024,
            connect: Duration::from_secs(3),
            opening: Duration::from_secs(5),
            keep_alive_interval: Duration::from_secs(1),
            keep_alive_timeout: Duration::from_secs(2),
            backoff_first: Duration::from_millis(50),
            backoff_longest: Duration::from_secs(2),
            stable_after: Duration::from_secs(2),
        }
    }
}

/// HTTP/2 flow-control window of the stream, in bytes. It is large enough that a busy stream never
/// waits for a window update.
pub(super) const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// HTTP/2 flow-control window of the connection, in bytes.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Maximum number of member addresses that a session learns in addition to the configured ones.
pub(super) const MEMBERS_LEARNED: usize = 5;
/// Maximum number of frames that the writer takes from the queue at a time. Typical requests then
/// fill about one HTTP/2 frame.
pub(super) const WRITE_CHUNK: usize = 256;
/// Maximum number of events that the reader handles before it does anything else.
pub(super) const READ_CHUNK: usize = 256;
/// Default delay before resending a delivery that the coordinator could not accept, if the
/// coordinator gave no hint.
const DELIVERY_RETRY: Duration = Duration::from_millis(100);
/// Maximum delay before a delivery is resent, even if the coordinator asks for more.
const DELIVERY_RETRY_LONGEST: Duration = Duration::from_secs(5);

pub(super) fn applied(limits: &SessionLimits, endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(limits.connect)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keep_alive_interval(limits.keep_alive_interval)
        .keep_alive_timeout(limits.keep_alive_timeout)
        .keep_alive_while_idle(true)
}

/// Returns the delay before a delivery is resent. `retry_after_ms` is the coordinator's hint, or 0
/// if it gave none.
pub(super) fn delivery_pause(retry_after_ms: u32) -> Duration {
    match retry_after_ms {
        0 => DELIVERY_RETRY,
        hint => Duration::from_millis(hint.into()).min(DELIVERY_RETRY_LONGEST),
    }
}

/// Returns the capped exponential backoff after `failed_rounds` (1, 2, …) failed rounds. `spread`,
/// in [0, 1), adds jitter over the upper half, so that clients do not all reconnect at the same
/// time.
pub(super) fn backoff(limits: &SessionLimits, failed_rounds: u32, spread: f64) -> Duration {
    let doublings = failed_rounds.saturating_sub(1).min(16);
    let full = limits
        .backoff_first
        .saturating_mul(1 << doublings)
        .min(limits.backoff_longest);
    full.mul_f64(0.5 + spread.clamp(0.0, 1.0) / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivery_retry_delay_follows_the_hint_up_to_a_cap() {
        assert_eq!(delivery_pause(0), DELIVERY_RETRY);
        assert_eq!(delivery_pause(7), Duration::from_millis(7));
        assert_eq!(delivery_pause(u32::MAX), DELIVERY_RETRY_LONGEST);
    }

    #[test]
    fn backoff_doubles_up_to_its_cap() {
        let limits = SessionLimits::default();
        assert_eq!(backoff(&limits, 1, 1.0), Duration::from_millis(50));
        assert_eq!(backoff(&limits, 2, 1.0), Duration::from_millis(100));
        assert_eq!(backoff(&limits, 1, 0.0), Duration::from_millis(25));
        assert_eq!(backoff(&limits, u32::MAX, 1.0), limits.backoff_longest);
        assert_eq!(
            backoff(&limits, u32::MAX, 0.0),
            limits.backoff_longest.mul_f64(0.5)
        );
    }
}
