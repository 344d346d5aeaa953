//! Errors of the connection between a client and the coordinator.

use std::{fmt, time::Duration};

use accede_proto::v1::Refusal;

/// Why a request failed or has an unknown outcome.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The coordinator refused the request and changed nothing. The refusal's code determines the
    /// remedy.
    #[error("the coordinator refused: {}", .0.message)]
    Refused(Refusal),
    /// There was no connection, so the request was never sent. Retry later.
    #[error(
        "no connection to the coordinator within {waited:?}, so nothing was sent{}; start it \
         or check its address, then retry",
        because(.problem.as_ref())
    )]
    NotSent {
        /// How long the call waited.
        waited: Duration,
        /// Why the last connection attempt failed.
        problem: Option<ConnectProblem>,
    },
    /// The request may or may not have taken effect. Retry with the same id.
    #[error("the outcome of the request is unknown: {reason}; retry with the same id")]
    Unknown {
        /// Why there was no response.
        reason: String,
    },
    /// This process has too many requests in flight, so nothing was sent. Retry later.
    #[error(
        "{open} requests to the coordinator are already in flight, so nothing was sent; retry later"
    )]
    Busy {
        /// The limit that was reached.
        open: usize,
    },
    /// The request exceeds the maximum frame size, so nothing was sent. Do not retry it unchanged.
    #[error("the request has {bytes} bytes, but the frame limit is {limit}; make it smaller")]
    TooLarge {
        /// Encoded length of the request.
        bytes: usize,
        /// The maximum frame size.
        limit: usize,
    },
    /// This process closed the session, so nothing was sent. Do not retry.
    #[error("the session with the coordinator is closed, so nothing was sent")]
    Closed,
    /// The coordinator address is invalid. Fix the configuration.
    #[error(
        "{address:?} is not a coordinator address: {reason}; use one like http://127.0.0.1:7700"
    )]
    InvalidAddress {
        /// The configured address.
        address: String,
        /// What is wrong with the address.
        reason: String,
    },
    /// The list of addresses is empty. Fix the configuration.
    #[error("no coordinator address was given; specify at least one, like http://127.0.0.1:7700")]
    NoAddress,
}

fn because(problem: Option<&ConnectProblem>) -> String {
    problem.map_or_else(String::new, |problem| format!(" ({problem})"))
}

/// Why there is currently no connection. The session keeps retrying.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectProblem {
    /// The address did not respond, or the connection was lost.
    #[error("{address}: {reason}")]
    Unreachable {
        /// The address that was tried.
        address: String,
        /// The transport error.
        reason: String,
    },
    /// The coordinator refused to open the session.
    #[error("{address} refused the session: {}", .refusal.message)]
    Refused {
        /// The address that was tried.
        address: String,
        /// The coordinator's refusal.
        refusal: Box<Refusal>,
    },
    /// The server at this address does not speak this protocol.
    #[error("{address} does not respond like a coordinator: {reason}")]
    NotACoordinator {
        /// The address that was tried.
        address: String,
        /// What was wrong with the response.
        reason: String,
    },
    /// The coordinator belongs to a different cluster than this process or its data. Nothing is
    /// sent to it, because the data of two clusters must not mix.
    #[error(
        "{address} belongs to a different cluster than this process or its databases \
         ({ours}): {theirs}"
    )]
    OtherCluster {
        /// The address that was tried.
        address: String,
        /// The cluster that this process belongs to.
        ours: String,
        /// The other coordinator's message, including the remedy.
        theirs: String,
    },
    /// This process asked to reopen the session, which reconnects immediately.
    #[error("the session with {address} is being reopened")]
    OpenedAnew {
        /// The address of the connection that was closed.
        address: String,
    },
    /// The client rejected the opening response, or the coordinator rejected the client's
    /// credentials.
    #[error("the session with {address} was not accepted: {reason}")]
    NotAccepted {
        /// The address that was tried.
        address: String,
        /// Why the session was not accepted.
        reason: String,
    },
}

/// The id of a coordinator cluster: 16 bytes, displayed as a UUID.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClusterId([u8; 16]);

impl ClusterId {
    /// Creates an id from its bytes.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Parses the wire form. Returns `None` unless it has exactly 16 bytes.
    #[must_use]
    pub fn from_wire(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// The id's bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, byte) in self.0.iter().enumerate() {
            if matches!(at, 4 | 6 | 8 | 10) {
                f.write_str("-")?;
            }
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_id_is_displayed_as_a_uuid() {
        let id = ClusterId::from_wire(&[0xab; 16]).expect("16 bytes");
        assert_eq!(id.to_string(), "abababab-abab-abab-abab-abababababab");
        assert_eq!(ClusterId::from_wire(id.as_bytes()), Some(id));
        assert_eq!(ClusterId::from_wire(&[1; 15]), None);
    }

    #[test]
    fn session_errors_name_the_cause_and_the_remedy() {
        let not_sent = SessionError::NotSent {
            waited: Duration::from_secs(3),
            problem: Some(ConnectProblem::Unreachable {
                address: "http://127.0.0.1:7700".into(),
                reason: "connection refused".into(),
            }),
        };
        let text = not_sent.to_string();
        assert!(
            text.contains("nothing was sent (http://127.0.0.1:7700: connection refused)"),
            "{text}"
        );
        let unknown = SessionError::Unknown {
            reason: "the connection broke".into(),
        };
        assert!(unknown.to_string().contains("retry with the same id"));
    }
}
