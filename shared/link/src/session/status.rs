//! The connection status of a session, for health checks and logs.

use tokio::time::Instant;

use super::{ClusterId, ConnectProblem};

/// The connection status of a session.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum SessionStatus {
    /// There is no connection, and the session keeps retrying.
    Connecting {
        /// Why the last attempt failed, or `None` if none has failed yet.
        problem: Option<ConnectProblem>,
        /// When the connection was lost or the session started.
        since: Instant,
    },
    /// The session is open and can send requests.
    Connected {
        /// The coordinator's address.
        address: String,
        /// The coordinator's cluster.
        cluster: ClusterId,
    },
    /// This process has closed the session.
    Closed,
}

impl SessionStatus {
    /// Returns true if the session is open.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        matches!(self, Self::Connected { .. })
    }
}
