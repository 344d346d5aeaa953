//! Relays one connection. Only the few bytes before each handshake depend on the protocol.

use std::io;

use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, copy,
        sink, split,
    },
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_rustls::{client, server};

use super::{Tunnel, failure::Failure};
use crate::{
    Kind,
    limits::{TUNNEL_HANDSHAKES, TUNNEL_LAST_RESPONSE},
};

type FromSqlx = server::TlsStream<TcpStream>;
type ToServer = client::TlsStream<TcpStream>;

pub(super) async fn relay(tunnel: &Tunnel, client: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    let handshakes = async {
        match tunnel.url.kind {
            Kind::Postgres => open_postgres(tunnel, client).await,
            Kind::MySql => open_mysql(tunnel, client).await,
        }
    };
    let (mut client, server) = timeout(TUNNEL_HANDSHAKES, handshakes).await??;
    let server = match server {
        Ok(server) => server,
        Err(failure) => {
            report(tunnel, &failure, &mut client).await?;
            // Closing with the login unread would reset the connection, and discard the error.
            timeout(TUNNEL_HANDSHAKES, copy(&mut client, &mut sink())).await??;
            return Ok(());
        }
    };
    let (mut from_client, mut to_client) = split(client);
    let (from_server, mut to_server) = split(server);
    let responses = async {
        let mut from_server = BufReader::new(from_server);
        // TLS 1.3 rejects a client certificate only after the handshake. Later failures are not
        // reported, because sqlx would take them for the outcome of a statement.
        if let Err(error) = from_server.fill_buf().await {
            return report(tunnel, &Failure::of_handshake(error), &mut to_client).await;
        }
        copy(&mut from_server, &mut to_client).await.map(drop)
    };
    let requests = async {
        let copied = copy(&mut from_client, &mut to_server).await;
        if copied.is_err() {
            // A server that closes the connection usually says why, and that is still to be relayed.
            sleep(TUNNEL_LAST_RESPONSE).await;
        }
        copied.map(drop)
    };
    // The first end closes both sockets, because a server that has vanished never closes its own.
    tokio::select! {
        biased;
        copied = responses => copied,
        copied = requests => copied,
    }
}

/// The client asks for TLS with eight bytes, and the server answers with one.
async fn open_postgres(
    tunnel: &Tunnel,
    mut client: TcpStream,
) -> io::Result<(FromSqlx, Result<ToServer, Failure>)> {
    let request = client.read_u64().await?;
    client.write_u8(b'S').await?;
    let client = tunnel.acceptor.accept(client).await?;
    let server = async {
        let mut server = dial(tunnel).await?;
        server.write_u64(request).await?;
        match server.read_u8().await? {
            b'S' => encrypt(tunnel, server).await,
            b'N' => Err(Failure::Tls("the server does not support TLS".to_owned())),
            _ => Err(io::Error::other("the server has refused the connection").into()),
        }
    };
    Ok((client, server.await))
}

/// The server sends a greeting, and the client asks for TLS with one packet.
async fn open_mysql(
    tunnel: &Tunnel,
    mut client: TcpStream,
) -> io::Result<(FromSqlx, Result<ToServer, Failure>)> {
    let greeted = async {
        let mut server = dial(tunnel).await?;
        let greeting = read_packet(&mut server).await?;
        Ok((server, greeting))
    };
    let (mut server, greeting) = match greeted.await {
        Ok(greeted) => greeted,
        Err(failure) => {
            report(tunnel, &failure, &mut client).await?;
            return Err(io::ErrorKind::NotConnected.into());
        }
    };
    client.write_all(&greeting).await?;
    let request = read_packet(&mut client).await?;
    let client = tunnel.acceptor.accept(client).await?;
    let server = async {
        server.write_all(&request).await?;
        encrypt(tunnel, server).await
    };
    Ok((client, server.await))
}

/// Reads a MySQL packet with its header.
async fn read_packet(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let header = stream.read_u32_le().await?;
    let length = header & 0x00FF_FFFF;
    let mut packet = header.to_le_bytes().to_vec();
    let read = stream.take(length.into()).read_to_end(&mut packet).await?;
    if u32::try_from(read) != Ok(length) {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(packet)
}

async fn dial(tunnel: &Tunnel) -> io::Result<TcpStream> {
    let server = TcpStream::connect(tunnel.url.tcp_address()).await?;
    server.set_nodelay(true)?;
    Ok(server)
}

async fn encrypt(tunnel: &Tunnel, server: TcpStream) -> Result<ToServer, Failure> {
    let handshake = tunnel.server_tls.encrypt(&tunnel.url, server).await;
    handshake.map_err(Failure::of_handshake)
}

async fn report(
    tunnel: &Tunnel,
    failure: &Failure,
    client: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    client.write_all(&failure.encode(tunnel.url.kind)).await?;
    client.flush().await
}
