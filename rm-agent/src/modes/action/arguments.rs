//! Encodes and decodes an action's arguments as JSON with a format version.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Action;
use crate::{engine::phase_two::finish::PhaseTwoError, error::Error, limits::MAX_PAYLOAD_BYTES};

#[derive(Serialize)]
struct Outgoing<'a, A> {
    version: u32,
    arguments: &'a A,
}

#[derive(Deserialize)]
struct Incoming<A> {
    arguments: A,
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

/// Encodes the arguments as the payload with which the branch is registered.
pub(super) fn encode<A: Serialize>(
    version: u32,
    arguments: &A,
    resource: &str,
) -> Result<Bytes, Error> {
    let bytes = serde_json::to_vec(&Outgoing { version, arguments }).map_err(|error| {
        Error::Configuration(format!(
            "cannot serialize the arguments of {resource:?} as JSON: {error}"
        ))
    })?;
    if bytes.len() > MAX_PAYLOAD_BYTES {
        return Err(Error::TooLarge {
            what: format!(
                "the size of the arguments of {resource:?} ({} bytes)",
                bytes.len()
            ),
            limit: MAX_PAYLOAD_BYTES,
        });
    }
    Ok(bytes.into())
}

/// Decodes the arguments from an order's payload, and upgrades those of an older version.
pub(super) fn decode<A: Action>(action: &A, payload: &[u8]) -> Result<A::Arguments, PhaseTwoError> {
    let resource = action.resource();
    let unreadable = |why: String| {
        PhaseTwoError::stuck(format!(
            "cannot deserialize the arguments of {resource:?}: {why}; deploy a service that \
             can read them, then repair with retry"
        ))
    };
    let Versioned { version } =
        serde_json::from_slice(payload).map_err(|error| unreadable(error.to_string()))?;
    if version > A::VERSION {
        // The failure is transient: during a rolling upgrade, another process may already support
        // this version, or this process will soon.
        return Err(PhaseTwoError::Failed {
            reason: format!(
                "the arguments of {resource:?} have version {version}, but this service \
                 supports only up to version {}; update it",
                A::VERSION
            ),
        });
    }
    if version == A::VERSION {
        let incoming: Incoming<A::Arguments> =
            serde_json::from_slice(payload).map_err(|error| unreadable(error.to_string()))?;
        return Ok(incoming.arguments);
    }
    let incoming: Incoming<serde_json::Value> =
        serde_json::from_slice(payload).map_err(|error| unreadable(error.to_string()))?;
    let upgraded = action.upgrade(version, incoming.arguments);
    upgraded.map_err(|why| unreadable(format!("they have version {version}: {why}")))
}
