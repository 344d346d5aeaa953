//! TCP proxies that delay every byte by the same time. Tokio's timers are too coarse for that, and
//! many kernels lack netem.

use std::{
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    runtime::Handle,
};

use crate::{clock, report::progress};

/// The number of round trips whose median calibrates the delay.
const PROBES: usize = 301;
const CALIBRATIONS: u32 = 4;

/// A delayed packet: its due time, its bytes and its destination.
type Packet = (Instant, Vec<u8>, Arc<Mutex<OwnedWriteHalf>>);

#[derive(Clone)]
pub(super) struct SlowNetwork {
    /// The delay is constant, so packets are due in the order in which they are sent.
    packets: mpsc::Sender<Packet>,
    one_way: Duration,
}

impl SlowNetwork {
    /// Starts the network, and calibrates it so that `round_trip` includes the proxies' own
    /// overhead.
    pub(super) async fn start(round_trip: Duration) -> anyhow::Result<Self> {
        let (packets, queue) = mpsc::channel::<Packet>();
        let runtime = Handle::current();
        std::thread::spawn(move || {
            for (due, bytes, to) in queue {
                clock::sleep_until(due);
                // Ignore a failed write. If the receiver is gone, the task that forwards in the
                // opposite direction closes the connection.
                let _ = runtime.block_on(to.lock().write_all(&bytes));
            }
        });
        let mut network = Self {
            packets,
            one_way: round_trip / 2,
        };
        for _ in 0..CALIBRATIONS {
            let took = network.measure().await?;
            network.one_way = (network.one_way + round_trip / 2).saturating_sub(took / 2);
        }
        progress(format!(
            "a round trip takes {:.0?}",
            network.measure().await?
        ));
        Ok(network)
    }

    /// Starts a proxy for this server, and returns its address.
    pub(super) fn route(&self, server: String) -> anyhow::Result<String> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let (listener, network) = (TcpListener::from_std(listener)?, self.clone());
        let address = listener.local_addr()?.to_string();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                // The client notices a failure when its connection is closed.
                let _ = network.join(client, &server).await;
            }
        });
        Ok(address)
    }

    async fn join(&self, client: TcpStream, server: &str) -> std::io::Result<()> {
        let server = TcpStream::connect(server).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (client, server) = (client.into_split(), server.into_split());
        tokio::spawn(self.clone().forward(client.0, server.1));
        tokio::spawn(self.clone().forward(server.0, client.1));
        Ok(())
    }

    /// Forwards bytes after the delay. `to` is shut down when its last packet has been written.
    async fn forward(self, mut from: OwnedReadHalf, to: OwnedWriteHalf) {
        let (to, mut buffer) = (Arc::new(Mutex::new(to)), vec![0; 16 * 1024]);
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let packet = (
                clock::now() + self.one_way,
                buffer[..length].to_vec(),
                Arc::clone(&to),
            );
            if self.packets.send(packet).is_err() {
                return;
            }
        }
    }

    /// The median time of a round trip.
    async fn measure(&self) -> anyhow::Result<Duration> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut near = TcpStream::connect(self.route(listener.local_addr()?.to_string())?).await?;
        let (mut far, _) = listener.accept().await?;
        let mut times = Vec::new();
        for _ in 0..PROBES {
            let start = clock::now();
            near.write_u8(0).await?;
            let byte = far.read_u8().await?;
            far.write_u8(byte).await?;
            near.read_u8().await?;
            times.push(clock::now() - start);
        }
        times.sort_unstable();
        Ok(times[PROBES / 2])
    }
}
