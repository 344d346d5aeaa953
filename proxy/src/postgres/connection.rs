//! Handles a client's connection until its login: TLS, the startup packet and cancel requests.

use std::{io, sync::Arc};

use accede_proxy_wire::{
    Client, ErrorResponse,
    postgres::{
        codes,
        startup::{self, Startup},
    },
};
use bytes::BytesMut;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use crate::{
    clients::TOO_MANY,
    limits::{CLOSE_TIMEOUT, STARTUP_TIMEOUT},
    postgres::{Shared, held, relay::Relay},
    stream::Stream,
};

/// A client whose startup packet has been read.
pub(crate) struct StartupRequest {
    pub(crate) client: Stream,
    has_tls: bool,
    pub(crate) packet: Result<Vec<u8>, ErrorResponse>,
}

/// Serves a connection. `is_peer` means that it is from another replica's proxy, which has proved
/// that and has set up TLS itself.
pub(crate) async fn serve(client: Stream, shared: Arc<Shared>, is_peer: bool) {
    if let Some(request) = start(client, &shared).await {
        request.serve(&shared, is_peer).await;
    }
}

/// Reads a connection's startup packet. Returns `None` if none arrives.
pub(crate) async fn start(client: Stream, shared: &Shared) -> Option<StartupRequest> {
    let request = timeout(STARTUP_TIMEOUT, Box::pin(read_startup(client, shared)));
    let request = shared
        .clients
        .stopping
        .run_until_cancelled(request)
        .await?
        .ok()?;
    // This is normal: load balancers connect and disconnect to check health.
    let log = |error: &io::Error| tracing::debug!(%error, "a client left before its login");
    request.inspect_err(log).ok()
}

impl StartupRequest {
    /// Serves the rest of the connection.
    pub(crate) async fn serve(self, shared: &Arc<Shared>, is_peer: bool) {
        let Self {
            mut client,
            has_tls,
            packet,
        } = self;
        let served = match packet {
            Ok(packet) => dispatch(&mut client, (has_tls, is_peer), &packet, shared).await,
            Err(error) => Err(error),
        };
        let close = async {
            if let Err(error) = served {
                tracing::info!(%error, "refused a client");
                let mut message = BytesMut::new();
                error.write(&mut message);
                client.write_all(&message).await?;
            }
            client.shutdown().await
        };
        // The client may have disconnected already.
        let _ = timeout(CLOSE_TIMEOUT, close).await;
    }
}

/// Answers requests for encryption until another packet arrives.
async fn read_startup(mut client: Stream, shared: &Shared) -> io::Result<StartupRequest> {
    let mut has_tls = false;
    loop {
        let start = client.read_u32().await?.to_be_bytes();
        if let (startup::HANDSHAKE, Some(acceptor), false) =
            (start[0], &shared.clients.tls, has_tls)
        {
            // With sslnegotiation=direct, the bytes that were already read are the start of the TLS
            // handshake.
            let (input, output) = tokio::io::split(client);
            let whole = tokio::io::join(io::Cursor::new(start).chain(input), output);
            (client, has_tls) = (Box::new(acceptor.accept(whole).await?), true);
            continue;
        }
        let packet = read_packet(&mut client, start).await?;
        match (packet.as_deref().map(startup::read), &shared.clients.tls) {
            (Ok(Ok(Startup::Tls)), Some(acceptor)) if !has_tls => {
                client.write_all(b"S").await?;
                client = Box::new(acceptor.accept(client).await?);
                has_tls = true;
            }
            (Ok(Ok(Startup::Tls | Startup::Gss)), _) => {
                client.write_all(b"N").await?;
                client.flush().await?;
            }
            _ => {
                return Ok(StartupRequest {
                    client,
                    has_tls,
                    packet,
                });
            }
        }
    }
}

/// Reads exactly one packet, so that an attacker cannot inject plaintext ahead of the TLS
/// handshake.
async fn read_packet(
    client: &mut Stream,
    start: [u8; 4],
) -> io::Result<Result<Vec<u8>, ErrorResponse>> {
    let mut packet = start.to_vec();
    match startup::size(start) {
        Ok(size) => packet.resize(size, 0),
        Err(error) => return Ok(Err(error)),
    }
    client.read_exact(&mut packet[start.len()..]).await?;
    Ok(Ok(packet))
}

async fn dispatch(
    client: &mut Stream,
    (has_tls, is_peer): (bool, bool),
    packet: &[u8],
    shared: &Arc<Shared>,
) -> Result<(), ErrorResponse> {
    let database = match startup::read(packet)? {
        Startup::Login(database) => database,
        Startup::Cancel(key) => {
            shared.clients.cancels.cancel(key);
            let mut server = shared.upstream.connect().await?;
            // Wait until the server has handled the cancel request. The client waits for this
            // connection to close, so that the request cannot cancel its next statement.
            let forward = async {
                server.write_all(packet).await?;
                server.flush().await?;
                server.read(&mut [0]).await
            };
            let _ = timeout(STARTUP_TIMEOUT, forward).await;
            return Ok(());
        }
        Startup::Tls | Startup::Gss => unreachable!("read_startup has answered these requests"),
    };
    if shared.clients.requires_tls && !has_tls && !is_peer {
        let message = "this proxy requires TLS; connect with sslmode=require or stricter";
        return Err(ErrorResponse::fatal(codes::INVALID_AUTHORIZATION, message));
    }
    let _permit = shared
        .clients
        .connection_permits
        .try_acquire()
        .map_err(|_| ErrorResponse::fatal(codes::TOO_MANY_CONNECTIONS, TOO_MANY))?;
    let mut server = shared.upstream.connect().await?;
    let how = Client {
        has_tls,
        is_local: shared.clients.is_local,
    };
    shared.clients.metrics.connections.increment(1);
    let served = match &shared.holder {
        Some(holder) => {
            Box::pin(held::serve(
                shared,
                holder,
                (client, server),
                (how, is_peer),
                (packet, database),
            ))
            .await
        }
        None => {
            Relay::new(shared, (client, &mut server), how, (packet, database))
                .run()
                .await;
            Ok(())
        }
    };
    shared.clients.metrics.connections.decrement(1);
    served
}
