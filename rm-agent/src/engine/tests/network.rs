//! The network between a pool and its database. It counts round trips, and can drop responses or
//! inject its own, like a pooler that has lost its server.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use accede_test_servers::relay::{Connection, Direction, Relay, contains};
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt as _, copy};

/// Closes its connections when it is dropped.
pub(crate) struct Network {
    relay: Relay,
    trips_taken: AtomicU64,
    faults: Arc<Mutex<Faults>>,
}

#[derive(Default)]
struct Faults {
    drops_responses: bool,
    final_response: Option<FinalResponse>,
    spares_readers: bool,
}

/// The last bytes that a client gets, instead of the server's response.
#[derive(Default)]
struct FinalResponse {
    bytes: Vec<u8>,
    stays_open: bool,
}

/// Starts a relay in front of the database at `url`. Returns the URL that leads through it.
pub(crate) async fn start(url: &str) -> (String, Network) {
    let faults = Arc::default();
    let shared = Arc::clone(&faults);
    let hook = move |connection| inject_faults(connection, Arc::clone(&shared));
    let (url, relay) = Relay::to_database(url, hook).await.expect("a relay");
    let network = Network {
        relay,
        trips_taken: AtomicU64::new(0),
        faults,
    };
    (url, network)
}

impl Network {
    /// Returns the number of round trips since the last call.
    pub(crate) fn take_trips(&self) -> usize {
        let total = self.relay.trips_per_connection().iter().sum();
        let trips = total - self.trips_taken.swap(total, Ordering::SeqCst);
        usize::try_from(trips).expect("they are few")
    }

    /// Keeps the faults for connections that have sent an UPDATE, without TLS. On MariaDB, a commit
    /// first reads the catalog on another one.
    pub(crate) fn spare_readers(&self) {
        self.faults.lock().spares_readers = true;
    }

    /// While enabled, the relay closes a connection instead of forwarding the server's response.
    pub(crate) fn drop_responses(&self, yes: bool) {
        self.faults.lock().drops_responses = yes;
    }

    /// Replaces the server's next response with these bytes, then closes the connection.
    pub(crate) fn answer_by(&self, bytes: Vec<u8>) {
        self.faults.lock().final_response = Some(FinalResponse {
            bytes,
            stays_open: false,
        });
    }

    /// Replaces the server's next response with these bytes, then leaves the connection open but
    /// silent.
    pub(crate) fn fall_silent_after(&self, bytes: Vec<u8>) {
        self.faults.lock().final_response = Some(FinalResponse {
            bytes,
            stays_open: true,
        });
    }
}

impl Faults {
    /// Returns what replaces the server's response, if a fault is set.
    fn take(&mut self, in_background: bool, has_written: bool) -> Option<FinalResponse> {
        if !has_written && self.spares_readers {
            return None;
        }
        let scripted = self.final_response.take_if(|_| !in_background);
        scripted.or(self.drops_responses.then(FinalResponse::default))
    }
}

async fn inject_faults(mut connection: Connection, faults: Arc<Mutex<Faults>>) -> io::Result<()> {
    let mut in_background = false;
    let mut has_written = false;
    let mut fault = None;
    let has_fault = |direction, bytes: &[u8]| {
        if direction == Direction::Request {
            in_background = is_background(bytes);
            has_written |= contains(bytes, "UPDATE ");
        } else {
            fault = faults.lock().take(in_background, has_written);
        }
        fault.is_some()
    };
    connection.forward_until(has_fault).await?;
    let response = fault.expect("only a fault stops the forwarding");
    connection.client.write_all(&response.bytes).await?;
    if !response.stays_open {
        connection.client.shutdown().await?;
    }
    // The server's session lasts until the client closes its end.
    copy(&mut connection.client, &mut connection.server).await?;
    Ok(())
}

/// Whether a request to MySQL is a pool's ping, or the agent's question about a slow statement. Both
/// come at any time, and must not use up a fault.
fn is_background(request: &[u8]) -> bool {
    request == [1, 0, 0, 0, 0x0e] || contains(request, "INNODB_TRX")
}
