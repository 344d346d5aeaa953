//! Passes a login through, whatever its plugin. The proxy stores no password.

use std::io;

use accede_proxy_wire::mysql::{
    Error, Malformed, Shape, codes,
    handshake::{self, Greeting, Login},
    packet::{self, HEADER_BYTES},
};
use bytes::Bytes;
use tokio::{io::AsyncReadExt as _, time::timeout};
use tokio_rustls::TlsAcceptor;

use super::{
    Shared,
    failure::Failure,
    link::{Link, Server},
};
use crate::{
    limits::{CONNECT_TIMEOUT, LOGIN_TIMEOUT, MAX_LOGIN_BYTES},
    stream::Stream,
    unmarked::Writer,
};

/// What `caching_sha2_password` sends if it has the password cached, and if it needs it in full.
const SHA2_VERDICTS: [&[u8]; 2] = [&[1, 3], &[1, 4]];

/// Whether the client and the server each take their connection to be secure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Security {
    client: bool,
    server: bool,
}

fn denied(message: &str) -> Failure {
    Failure::Fatal(Error::own(codes::ACCESS_DENIED, message))
}

pub(super) async fn log_in(
    client: &mut Link,
    shared: &Shared,
) -> Result<(Server, Security), Failure> {
    let upstream = &shared.upstream;
    let unreachable = |error: io::Error| upstream.unreachable(&error);
    let mut link = Link::new(upstream.connect().await.map_err(unreachable)?);
    let first = timeout(CONNECT_TIMEOUT, link.frame()).await;
    let first = first
        .unwrap_or_else(|late| Err(late.into()))
        .map_err(unreachable)?;
    if first.first() == Some(&0xff) {
        client.send([first]).await?;
        return Err(Failure::Lost);
    }
    let not_mysql = |Malformed| unreachable(io::Error::other("it is neither MySQL nor MariaDB"));
    let acceptor = acceptor(shared, &Greeting::read(&first, false).map_err(not_mysql)?);
    let greeting = Greeting::read(&first, acceptor.is_some()).map_err(not_mysql)?;
    let login = timeout(
        LOGIN_TIMEOUT,
        read_login(client, shared, &greeting, acceptor),
    )
    .await;
    let (login, uses_tls, is_secure) = match login.unwrap_or(Err(Failure::Lost)) {
        Ok(login) => login,
        Err(failure) => {
            // The server blocks a host after too many unfinished handshakes, such as those of a TCP
            // health check, and it sees only the proxy's address. A denied login does not count.
            let _ = link.send([handshake::doomed_login()]).await;
            let _ = timeout(CONNECT_TIMEOUT, link.frame()).await;
            return Err(failure);
        }
    };
    if uses_tls {
        link.send([login.tls_request()]).await?;
        link.input.clear();
        link.stream = upstream.encrypt(link.stream).await.map_err(unreachable)?;
    }
    link.send([login.packet()]).await?;
    let mut server = Server {
        link,
        connection_id: greeting.connection_id,
        capabilities: login.capabilities,
        status: None,
        default_scope: login.default_scope,
        writer: Writer::of_user(&login.user, shared.requires_transaction),
        accepts_several: login.capabilities.has_multi_statements,
    };
    let security = Security {
        client: is_secure,
        server: uses_tls || upstream.is_unix_socket(),
    };
    if authenticate((client, &mut server), shared, security, login.has_secret).await? {
        Ok((server, security))
    } else {
        Err(Failure::Lost)
    }
}

/// The TLS to offer a client.
///
/// Once a restart has emptied the cache of `caching_sha2_password`, drivers such as Connector/J log in
/// only over TLS, and MariaDB's clients demand it since 11.4. Those servers generate a certificate, and so
/// does the proxy in front of them, provided that its own connection to the server can be secure too.
fn acceptor<'a>(shared: &'a Shared, greeting: &Greeting) -> Option<&'a TlsAcceptor> {
    let upstream = &shared.upstream;
    let is_secure = upstream.is_unix_socket()
        || upstream
            .uses_tls(true, greeting.offers_tls)
            .unwrap_or(false);
    let generated = shared
        .generated_tls
        .as_ref()
        .filter(|_| is_secure && (greeting.offers_tls || !greeting.is_mariadb));
    shared.clients.tls.as_ref().or(generated)
}

/// Greets the client. Returns its login, whether the server gets it over TLS, and whether the client
/// takes its own connection to be secure.
async fn read_login(
    client: &mut Link,
    shared: &Shared,
    greeting: &Greeting,
    acceptor: Option<&TlsAcceptor>,
) -> Result<(Login, bool, bool), Failure> {
    client.send([&greeting.packet]).await?;
    let mut packet = read_exactly(client).await?;
    let acceptor = acceptor.filter(|_| handshake::asks_for_tls(&packet));
    if let Some(acceptor) = acceptor {
        let closed: Stream = Box::new(tokio::io::empty());
        let plain = std::mem::replace(&mut client.stream, closed);
        client.stream = Box::new(acceptor.accept(plain).await?);
        packet = read_exactly(client).await?;
    } else if shared.clients.requires_tls {
        let message = "this proxy requires TLS; connect with ssl-mode=REQUIRED or stricter";
        return Err(Failure::Fatal(Error::own(codes::TLS_REQUIRED, message)));
    }
    let is_secure = acceptor.is_some() || shared.is_on_unix_socket;
    let uses_tls = shared.upstream.uses_tls(is_secure, greeting.offers_tls);
    let uses_tls = uses_tls.map_err(|error| shared.upstream.unreachable(&error))?;
    Ok((
        Login::read(&packet, greeting, uses_tls)?,
        uses_tls,
        is_secure,
    ))
}

/// Reads a packet and nothing after it, so that no plaintext can be injected ahead of TLS.
async fn read_exactly(client: &mut Link) -> Result<Vec<u8>, Failure> {
    let mut header = [0; HEADER_BYTES];
    client.stream.read_exact(&mut header).await?;
    let is_next = header[3] == client.sequence;
    let length = packet::length(&header).filter(|&length| is_next && length <= MAX_LOGIN_BYTES);
    client.sequence = header[3].wrapping_add(1);
    let mut packet = vec![0; length.ok_or(Malformed)?];
    client.stream.read_exact(&mut packet).await?;
    Ok(packet)
}

/// The client's next packet during a login. Safe to cancel.
async fn short_packet(client: &mut Link) -> Result<Bytes, Failure> {
    loop {
        match packet::length(&client.input) {
            Some(length) if length > MAX_LOGIN_BYTES => return Err(Malformed.into()),
            // A driver may send its first commands without waiting for the login's end.
            Some(_) if client.input[3] == 0 => return std::future::pending().await,
            Some(_) => return Ok(client.frame().await?),
            None => client.fill().await?,
        }
    }
}

/// Passes on whichever side speaks, until the server decides. Returns whether it has accepted.
pub(super) async fn authenticate(
    (client, server): (&mut Link, &mut Server),
    shared: &Shared,
    security: Security,
    mut has_secret: bool,
) -> Result<bool, Failure> {
    loop {
        let packet = tokio::select! {
            biased;
            packet = server.link.frame() => packet?,
            answer = short_packet(client) => {
                let answer = answer?;
                // The server ignores earlier answers if it switches to another plugin.
                has_secret = handshake::is_secret(&answer);
                server.link.send([answer]).await?;
                continue;
            }
        };
        if SHA2_VERDICTS.contains(&&packet[..]) && security.client != security.server {
            // Refused also while the password is cached, because it would fail after a restart.
            return Err(denied(if security.client {
                "caching_sha2_password would send the password to the database unencrypted; \
                     let the proxy reach it with TLS, or connect to the proxy with plain TCP"
            } else {
                "caching_sha2_password needs a secure connection to the proxy if the proxy \
                      has one to the database; connect with TLS, or let the proxy --listen on a Unix \
                      socket"
            }));
        }
        let is_accepted = packet.first() == Some(&0);
        // The server sees only the proxy's address, so an account for that address without a password
        // would admit everyone.
        if is_accepted && !has_secret && !shared.clients.is_local {
            return Err(denied(
                "the database accepted this login without a password, which the proxy allows only \
                 when it listens on loopback; give the account a password",
            ));
        }
        client.send([&packet]).await?;
        if is_accepted || packet.first() == Some(&0xff) {
            let mut response = server.response(Shape::One);
            response.advance(&packet)?;
            server.note(&response);
            return Ok(is_accepted);
        }
    }
}
