//! Finds a connection and the key for proofs for the middleware, which has neither of its own.
//!
//! It borrows those of the process's clients and agents. A service without either, such as one that
//! writes through the proxy, connects to `ACCEDE_COORDINATOR`.

use std::sync::{Arc, Weak};

use accede_proto::ProofKey;
use parking_lot::Mutex;
use tonic::{Request, metadata::AsciiMetadataValue, transport::Channel};

use super::{
    ClusterId, Credentials, DEFAULT_COORDINATOR, Dialer, SessionLimits, limits, normalize_addresses,
};
use crate::process;

static SESSIONS: Mutex<Vec<Weak<Lent>>> = Mutex::new(Vec::new());

/// The connection of a process without a session, and how many it has given up.
static OWN: Mutex<(Option<Connection>, usize)> = Mutex::new((None, 0));

/// The key that the coordinator has last given to the middleware itself.
static OWN_KEY: Mutex<Option<ProofKey>> = Mutex::new(None);

#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    pub(super) authorization: Option<AsciiMetadataValue>,
}

impl Connection {
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(value) = self.authorization.clone() {
            request.metadata_mut().insert("authorization", value);
        }
        // A session has described its process already.
        if sessions().is_empty() {
            let description = process::describe_service(&process::program().unwrap_or_default());
            (request.metadata_mut()).insert(accede_proto::header::PROCESS, description);
        }
        request
    }
}

/// What a session lends to the middleware.
#[derive(Default)]
pub(super) struct Lent {
    open: Mutex<Option<(ClusterId, Connection)>>,
    /// This outlasts a connection, because transactions do.
    key: Mutex<Option<ProofKey>>,
}

impl Lent {
    pub(super) fn register() -> Arc<Self> {
        let (lent, mut sessions) = (Arc::default(), SESSIONS.lock());
        sessions.retain(|session| session.strong_count() > 0);
        sessions.push(Arc::downgrade(&lent));
        lent
    }

    pub(super) fn set(&self, open: Option<(ClusterId, Connection)>) {
        *self.open.lock() = open;
    }

    pub(super) fn set_key(&self, key: Option<ProofKey>) {
        *self.key.lock() = key;
    }
}

fn sessions() -> Vec<Arc<Lent>> {
    SESSIONS.lock().iter().filter_map(Weak::upgrade).collect()
}

/// Returns a connection to each cluster that this process is connected to, which is usually one.
///
/// # Errors
/// Why there is none right now.
pub(crate) async fn connections() -> Result<Vec<Connection>, String> {
    let sessions = sessions();
    if sessions.is_empty() {
        return own().await.map(|own| vec![own]);
    }
    let mut open: Vec<(ClusterId, Connection)> = Vec::new();
    for (cluster, connection) in sessions.iter().filter_map(|it| it.open.lock().clone()) {
        if open.iter().all(|(known, _)| *known != cluster) {
            open.push((cluster, connection));
        }
    }
    if open.is_empty() {
        Err("this service is not connected to it".to_owned())
    } else {
        Ok(open.into_iter().map(|(_, it)| it).collect())
    }
}

/// Returns the key of each cluster that this process works with, which is usually one.
pub(crate) fn proof_keys() -> Vec<ProofKey> {
    let mut keys = Vec::from_iter(*OWN_KEY.lock());
    for key in sessions().iter().filter_map(|it| *it.key.lock()) {
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

/// Keeps a key that has not come with a session.
pub fn learn_proof_key(key: ProofKey) {
    *OWN_KEY.lock() = Some(key);
}

/// Makes a process without a session try the next address.
pub(crate) fn note_failure() {
    let mut own = OWN.lock();
    *own = (None, own.1.wrapping_add(1));
}

async fn own() -> Result<Connection, String> {
    let failures = match OWN.lock().clone() {
        (Some(connection), _) => return Ok(connection),
        (None, failures) => failures,
    };
    let given = std::env::var("ACCEDE_COORDINATOR").unwrap_or_else(|_| DEFAULT_COORDINATOR.into());
    let addresses = normalize_addresses(&given).map_err(|error| error.to_string())?;
    let address = &addresses[failures % addresses.len()];
    let dialer = Dialer::new(address, &Credentials::from_env())?;
    let tune = |endpoint| limits::applied(&SessionLimits::default(), endpoint);
    let channel = (dialer.connect(tune).await)
        .map_err(|_| format!("{address} cannot be reached; check ACCEDE_COORDINATOR"))?;
    let connection = Connection {
        channel,
        authorization: dialer.authorization,
    };
    OWN.lock().0 = Some(connection.clone());
    Ok(connection)
}
