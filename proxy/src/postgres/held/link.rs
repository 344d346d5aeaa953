//! Sockets in held mode, and the proxy's own use of a server: logging in, asking and canceling.

use std::{
    future::poll_fn,
    task::{Context, Poll, Waker},
    time::Instant,
};

use accede_connect::limits::PING_TIMEOUT;
use accede_proxy_wire::{
    ErrorResponse, Rows,
    postgres::{
        codes,
        held::{Pipe, Server},
        message::{self, backend, frontend},
        startup,
    },
};
use accede_rm_agent::limits::POOL_TEST_AFTER;
use bytes::BytesMut;
use postgres_protocol::authentication::{
    md5_hash,
    sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::peers::Peer;
use crate::{
    clock,
    limits::KEPT_BYTES,
    postgres::pipe::{self, release_if_large},
    sqlstate::server_lost,
    stream::Stream,
    upstream::Upstream,
};

/// The codes of a server's Authentication messages.
const OK: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

pub(super) struct Link {
    socket: pipe::Pipe<Stream>,
    /// The key that cancels a statement, if the proxy itself has logged in.
    pub(super) cancel_key: Option<Vec<u8>>,
    /// The proxy at the other end, if that is not the database.
    pub(super) peer: Option<Peer>,
}

impl Link {
    pub(super) fn new(stream: Stream) -> Self {
        Self {
            socket: pipe::Pipe::new(stream),
            cancel_key: None,
            peer: None,
        }
    }

    pub(super) fn into_stream(self) -> Stream {
        self.socket.stream
    }

    /// The id of the server's process.
    pub(super) fn backend(&self) -> i64 {
        let id = self.cancel_key.as_ref().and_then(|key| key.first_chunk());
        id.map_or(0, |id| i32::from_be_bytes(*id).into())
    }
}

/// Reads available input. Returns true if data arrived or the other side disconnected.
pub(super) fn read(pipe: &mut Pipe<Link>, context: &mut Context<'_>) -> bool {
    let has_read = pipe.link.socket.read(context, &mut pipe.input);
    pipe.is_gone = pipe.link.socket.is_gone;
    release_if_large(&mut pipe.input, KEPT_BYTES);
    has_read
}

/// Writes output as far as the socket takes it. Returns whether any was written.
pub(super) fn write(pipe: &mut Pipe<Link>, context: &mut Context<'_>) -> bool {
    let before = pipe.output.len();
    let _ = pipe.link.socket.poll_write(context, &mut pipe.output);
    release_if_large(&mut pipe.output, KEPT_BYTES);
    pipe.output.len() < before
}

pub(super) async fn flush(pipe: &mut Pipe<Link>) {
    poll_fn(|context| pipe.link.socket.poll_write(context, &mut pipe.output)).await;
}

/// Whether an idle server has sent nothing. One that closes the connection first says why.
pub(super) fn is_alive(pipe: &mut Pipe<Link>) -> bool {
    read(pipe, &mut Context::from_waker(Waker::noop()));
    !pipe.is_gone && pipe.input.is_empty()
}

/// Writes the output, and returns the server's next message.
async fn next(server: &mut Server<Link>) -> Result<(u8, BytesMut), ErrorResponse> {
    loop {
        let pipe = &mut server.pipe;
        match message::take(&mut pipe.input)? {
            Some((backend::PARAMETER_STATUS, body)) => server.note_parameter(&body),
            Some(message) => return Ok(message),
            None if pipe.is_gone => return Err(server_lost()),
            None => {
                poll_fn(|context| {
                    write(pipe, context);
                    if read(pipe, context) {
                        Poll::Ready(())
                    } else {
                        Poll::Pending
                    }
                })
                .await;
            }
        }
    }
}

/// Waits for the result of the oldest Query. After a fatal error, the Query may have taken effect.
pub(super) async fn answer(server: &mut Server<Link>) -> Result<Rows, ErrorResponse> {
    let mut result = Ok(Rows::new());
    loop {
        match (next(server).await?, &mut result) {
            ((backend::READY_FOR_QUERY, _), _) => return result,
            ((backend::DATA_ROW, body), Ok(rows)) => rows.push(message::columns(&body)),
            ((backend::ERROR_RESPONSE, body), _) => match ErrorResponse::read(&body) {
                error if error.is_fatal() => return Err(error),
                error => result = Err(error),
            },
            ((backend::NOTICE_RESPONSE, body), _) => {
                if let Some(error) = ErrorResponse::of_unreplicated_commit(&body) {
                    return Err(error);
                }
            }
            _ => {}
        }
    }
}

pub(super) async fn ask(server: &mut Server<Link>, sql: &str) -> Result<Rows, ErrorResponse> {
    server.send_query(sql);
    answer(server).await
}

/// Whether a session that was last used at `since` responds. A busy one is not asked.
pub(super) async fn responds(server: &mut Server<Link>, since: Instant) -> bool {
    clock::now() - since < POOL_TEST_AFTER
        || matches!(timeout(PING_TIMEOUT, ask(server, "")).await, Ok(Ok(_)))
}

/// Sends a cancel request on a new connection, and waits until the server has handled it.
pub(super) async fn cancel(mut stream: Stream, key: &[u8]) {
    let request = async {
        stream.write_all(&startup::cancel_packet(key)).await?;
        stream.flush().await?;
        stream.read(&mut [0]).await
    };
    // A cancel request has no answer, so a failure cannot be told from success anyway.
    let _ = request.await;
}

/// Disconnects, and waits until the server has too, which it does after releasing its locks.
pub(super) async fn close(pipe: &mut Pipe<Link>) {
    let stream = &mut pipe.link.socket.stream;
    let _ = stream.shutdown().await;
    let _ = tokio::io::copy(stream, &mut tokio::io::sink()).await;
}

/// How a server has asked for the password: the code of its first Authentication message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Method(u32);

/// Logs in as the role in the proxy's URL, which `packet` must name.
///
/// A peer only relays the database's questions. So that an impostor learns no password, it must
/// use SCRAM, which also proves that it reaches the database, or the database's `own` method.
pub(super) async fn log_in(
    stream: Stream,
    packet: &[u8],
    upstream: &Upstream,
    own: Option<Method>,
) -> Result<(Server<Link>, Method), ErrorResponse> {
    let mut server = Server::new(Link::new(stream));
    server.pipe.output.extend_from_slice(packet);
    let (mut method, mut scram) = (None, None);
    loop {
        let (tag, body) = next(&mut server).await?;
        match (tag, body.split_first_chunk(), method) {
            (backend::AUTHENTICATION, Some((code, question)), _) => {
                let code = u32::from_be_bytes(*code);
                let first = *method.get_or_insert(Method(code));
                let is_expected = match code {
                    OK => scram.is_none(),
                    SASL_CONTINUE | SASL_FINAL => scram.is_some(),
                    _ => code == first.0 && scram.is_none(),
                };
                if !is_expected || own.is_some_and(|own| own != first && first != Method(SASL)) {
                    return Err(failed(
                        "the server asked for the password in an unexpected way",
                    ));
                }
                if let Some(response) = respond(code, question, &mut scram, upstream)? {
                    message::write(&mut server.pipe.output, frontend::PASSWORD, &[&response]);
                }
            }
            (backend::BACKEND_KEY_DATA, ..) => server.pipe.link.cancel_key = Some(body.to_vec()),
            (backend::ERROR_RESPONSE, ..) => return Err(ErrorResponse::read(&body)),
            (backend::READY_FOR_QUERY, _, Some(method)) if scram.is_none() => {
                return Ok((server, method));
            }
            _ => {}
        }
    }
}

/// Answers one Authentication message. `scram` is present while that exchange is unfinished.
fn respond(
    code: u32,
    question: &[u8],
    scram: &mut Option<ScramSha256>,
    upstream: &Upstream,
) -> Result<Option<Vec<u8>>, ErrorResponse> {
    let password = || upstream.password().map_err(|why| failed(&why));
    let invalid = |error: std::io::Error| failed(&error.to_string());
    Ok(match (code, scram.as_mut(), question.first_chunk()) {
        (OK, ..) => None,
        (CLEARTEXT, ..) => Some([password()?, vec![0]].concat()),
        (MD5, _, Some(salt)) => {
            let hash = md5_hash(upstream.user().as_bytes(), &password()?, *salt);
            Some((hash + "\0").into())
        }
        (SASL, ..) => {
            let first = scram
                .insert(ScramSha256::new(
                    &password()?,
                    ChannelBinding::unsupported(),
                ))
                .message();
            let length = u32::try_from(first.len()).unwrap_or(u32::MAX).to_be_bytes();
            Some([SCRAM_SHA_256.as_bytes(), b"\0", &length, first].concat())
        }
        (SASL_CONTINUE, Some(exchange), _) => {
            exchange.update(question).map_err(invalid)?;
            Some(exchange.message().to_vec())
        }
        (SASL_FINAL, Some(exchange), _) => {
            exchange.finish(question).map_err(invalid)?;
            *scram = None;
            None
        }
        _ => return Err(failed("held sessions can log in only with a password")),
    })
}

fn failed(why: &str) -> ErrorResponse {
    ErrorResponse::fatal(
        codes::INVALID_AUTHORIZATION,
        &format!("the proxy's login has failed: {why}"),
    )
}
