//! A TCP proxy that counts round trips, that is, how often the client sends after the server. It
//! can drop responses or inject its own, like a pooler that has lost its server.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

#[derive(Default)]
pub(in crate::store) struct RoundTrips {
    count: AtomicUsize,
    drops_responses: AtomicBool,
    final_response: Mutex<Option<Vec<u8>>>,
    stays_open: AtomicBool,
    spares_readers: AtomicBool,
}

impl RoundTrips {
    /// Returns the number of round trips since the last call.
    pub(in crate::store) fn take(&self) -> usize {
        self.count.swap(0, Ordering::SeqCst)
    }

    /// Keeps the faults for connections that have sent an UPDATE, without TLS. On MariaDB, a commit
    /// first reads the catalog on another one.
    pub(in crate::store) fn spare_readers(&self) {
        self.spares_readers.store(true, Ordering::SeqCst);
    }

    /// While enabled, the proxy closes a connection instead of forwarding the server's response.
    pub(in crate::store) fn drop_responses(&self, yes: bool) {
        self.drops_responses.store(yes, Ordering::SeqCst);
    }

    /// Replaces the server's next response with these bytes, then closes the connection.
    pub(in crate::store) fn answer_by(&self, bytes: Vec<u8>) {
        *self.final_response.lock() = Some(bytes);
    }

    /// Replaces the server's next response with these bytes, then leaves the connection open but
    /// silent.
    pub(in crate::store) fn fall_silent_after(&self, bytes: Vec<u8>) {
        self.stays_open.store(true, Ordering::SeqCst);
        self.answer_by(bytes);
    }

    /// The final bytes to send to the client instead of the server's response, if a fault is set.
    fn final_response(&self, in_background: bool, has_written: bool) -> Option<Vec<u8>> {
        if !has_written && self.spares_readers.load(Ordering::SeqCst) {
            return None;
        }
        let loses = self.drops_responses.load(Ordering::SeqCst);
        let scripted = self.final_response.lock().take_if(|_| !in_background);
        scripted.or(loses.then(Vec::new))
    }
}

/// Starts a proxy in front of the database at `url`; returns the proxy's URL.
pub(in crate::store) async fn start(url: &str) -> (String, Arc<RoundTrips>) {
    let (before, rest) = url.split_once('@').expect("the URL has a user");
    let (target, database) = rest.split_once('/').expect("the URL has a database");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let trips = Arc::new(RoundTrips::default());
    let (counted, target) = (Arc::clone(&trips), target.to_owned());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(&target).await.expect("the server is up");
            let _ = (client.set_nodelay(true), server.set_nodelay(true));
            let (client_read, client_write) = client.into_split();
            let (server_read, server_write) = server.into_split();
            let server_spoke = Arc::new(AtomicBool::new(true));
            let spoke = Arc::clone(&server_spoke);
            let trips = Arc::clone(&counted);
            let in_background = Arc::new(AtomicBool::new(false));
            let noted = Arc::clone(&in_background);
            let has_written = Arc::new(AtomicBool::new(false));
            let writes = Arc::clone(&has_written);
            let to_server = pump(client_read, server_write, move |request| {
                noted.store(is_background(request), Ordering::SeqCst);
                writes.fetch_or(
                    request.windows(7).any(|text| text == b"UPDATE "),
                    Ordering::SeqCst,
                );
                if spoke.swap(false, Ordering::SeqCst) {
                    trips.count.fetch_add(1, Ordering::SeqCst);
                }
                None
            });
            tokio::spawn(async move { drop(to_server.await) });
            let trips = Arc::clone(&counted);
            tokio::spawn(async move {
                let to_client = pump(server_read, client_write, |_| {
                    server_spoke.store(true, Ordering::SeqCst);
                    trips.final_response(
                        in_background.load(Ordering::SeqCst),
                        has_written.load(Ordering::SeqCst),
                    )
                });
                let _open = to_client.await;
                if trips.stays_open.swap(false, Ordering::SeqCst) {
                    std::future::pending::<()>().await;
                }
            });
        }
    });
    (format!("{before}@{address}/{database}"), trips)
}

/// Whether a request to MySQL is a pool's ping, or the agent's question about a slow statement. Both
/// come at any time, and must not use up a fault.
fn is_background(request: &[u8]) -> bool {
    request == [1, 0, 0, 0, 0x0e] || request.windows(10).any(|text| text == b"INNODB_TRX")
}

/// Copies bytes until the input ends or a fault is injected. Returns the output, which closes when
/// it is dropped.
async fn pump(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    final_response: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> tokio::net::tcp::OwnedWriteHalf {
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        if let Some(bytes) = final_response(&buffer[..length]) {
            let _ = to.write_all(&bytes).await;
            break;
        }
        if to.write_all(&buffer[..length]).await.is_err() {
            break;
        }
    }
    to
}
