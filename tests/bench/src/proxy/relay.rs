//! A TCP relay that only copies bytes, to measure what any process between a client and its
//! database costs.

use std::{io, net::SocketAddr};

use anyhow::Context as _;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

/// Relays each connection on `address` to `server`, until a signal ends the process.
///
/// # Errors
/// Fails if the listener fails.
pub(crate) async fn run(address: SocketAddr, server: SocketAddr) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
    serve(listener, server).await
}

async fn serve(listener: TcpListener, server: SocketAddr) -> anyhow::Result<()> {
    loop {
        let (client, _) = listener.accept().await?;
        // The result is ignored, because the client itself reports a broken connection.
        tokio::spawn(relay(client, server));
    }
}

async fn relay(mut client: TcpStream, server: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn concurrent_clients_each_exchange_bytes_with_their_own_server_connection() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, server.local_addr().unwrap()));
        let mut pairs = Vec::new();
        for _ in 0..2 {
            let near = TcpStream::connect(address).await.unwrap();
            pairs.push((near, server.accept().await.unwrap().0));
        }
        for (number, (mut near, mut far)) in (1..).zip(pairs) {
            // The server speaks first, as MySQL does.
            far.write_u8(number).await.unwrap();
            assert_eq!(near.read_u8().await.unwrap(), number);
            near.write_u8(number).await.unwrap();
            drop(near);
            let mut received = Vec::new();
            far.read_to_end(&mut received).await.unwrap();
            assert_eq!(received, [number]);
        }
    }
}
