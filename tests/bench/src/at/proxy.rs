//! A proxy between client and database that counts round trips: each time the client sends after
//! the server has sent.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

/// The size of the buffer for forwarding.
const BUFFER_BYTES: usize = 64 * 1024;

/// A running proxy, which stops when it is dropped.
pub(super) struct Proxy {
    /// A round-trip counter for each connection, in the order in which they were accepted.
    trips: Arc<Mutex<Vec<Arc<AtomicU64>>>>,
    /// The port on 127.0.0.1 on which the proxy listens.
    pub(super) port: u16,
    _tasks: JoinSet<()>,
}

impl Proxy {
    /// Starts a proxy in front of `target`, like `127.0.0.1:5432`.
    ///
    /// # Errors
    /// Fails if there is no free port.
    pub(super) async fn start(target: String) -> std::io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let trips = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        let shared_trips = Arc::clone(&trips);
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let connection_trips = Arc::default();
                shared_trips.lock().push(Arc::clone(&connection_trips));
                // The result is ignored, because the database client itself reports a broken
                // connection.
                connections.spawn(connection(client, target.clone(), connection_trips));
            }
        });
        Ok(Self {
            trips,
            port,
            _tasks: tasks,
        })
    }

    /// The round trips of each connection so far. New connections are added at the end.
    pub(super) fn trips_per_connection(&self) -> Vec<u64> {
        let trips = self.trips.lock();
        trips.iter().map(|trips| trips.load(SeqCst)).collect()
    }
}

async fn connection(client: TcpStream, target: String, trips: Arc<AtomicU64>) {
    let Ok(server) = TcpStream::connect(target).await else {
        return;
    };
    // If this fails, messages are delayed, but the count is still correct.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let server_sent_last = AtomicBool::new(true);
    let on_client_data = || {
        if server_sent_last.swap(false, SeqCst) {
            trips.fetch_add(1, SeqCst);
        }
    };
    tokio::select! {
        () = pump(from_client, to_server, on_client_data) => {}
        () = pump(from_server, to_client, || server_sent_last.store(true, SeqCst)) => {}
    }
}

async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    on_data: impl Fn(),
) {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        on_data();
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn consecutive_client_writes_count_as_one_round_trip() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut connection, _) = server.accept().await.unwrap();
            let mut two = [0; 2];
            while connection.read_exact(&mut two).await.is_ok() {
                connection.write_all(b"!").await.unwrap();
            }
        });
        let proxy = Proxy::start(target).await.unwrap();
        let mut client = TcpStream::connect(("127.0.0.1", proxy.port)).await.unwrap();
        let mut one = [0];
        for _ in 0..5 {
            // Two writes without a response between them are one round trip.
            client.write_all(b"a").await.unwrap();
            client.write_all(b"b").await.unwrap();
            client.read_exact(&mut one).await.unwrap();
        }
        assert_eq!(proxy.trips_per_connection(), [5]);
    }
}
