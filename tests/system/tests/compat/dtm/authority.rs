//! Checks that the DTM listeners accept any `:authority` in a gRPC call, but refuse requests from
//! web pages. The HTTP/2 frames are written by hand, because HTTP libraries do not send invalid
//! authorities such as a list of hosts.

use anyhow::{Result, bail, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use reqwest::Client;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{SOON, fixture::Fixture};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

const NEW_GID: &str = "/dtmgimp.Dtm/NewGid";
const TWO_HOSTS: &str = "a:36790,b:36790";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes an HPACK header field. `name` has the encoded representation type and header name. The
/// value follows without Huffman coding.
fn field(name: &[u8], value: &str) -> Vec<u8> {
    let length = match value.len().checked_sub(127) {
        None => vec![value.len()],
        Some(rest) => vec![127, 128 + rest % 128, rest / 128],
    };
    let length = length.into_iter().map(|byte| u8::try_from(byte).unwrap());
    [name, &Vec::from_iter(length), value.as_bytes()].concat()
}

/// Builds the HPACK header block of a gRPC call. Only the `:authority` field may enter the dynamic
/// table.
fn block(authority: &[u8]) -> Vec<u8> {
    let (post_and_http, path) = ([0x83, 0x86], field(&[0x04], NEW_GID));
    let content_type = field(&[0x0f, 0x10], "application/grpc");
    [&post_and_http[..], authority, &path, &content_type].concat()
}

struct Connection {
    socket: TcpStream,
    stream: u32,
    /// The maximum number of bytes per write.
    piece: usize,
}

impl Connection {
    async fn open(address: &str, piece: usize) -> Result<Self> {
        let mut socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let preface = &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..];
        let start = [preface, &frame(SETTINGS, 0, 0, &[])].concat();
        socket.write_all(&start).await?;
        Ok(Self {
            socket,
            stream: 1,
            piece,
        })
    }

    async fn call(&mut self, authority: &[u8]) -> Result<()> {
        self.call_with(&[(HEADERS, END_HEADERS, &block(authority))])
            .await
    }

    /// Sends these HTTP/2 frames and an empty gRPC message. Succeeds if the response has a gid,
    /// which is DTM's transaction id.
    async fn call_with(&mut self, frames: &[(u8, u8, &[u8])]) -> Result<()> {
        let stream = self.stream;
        self.stream += 2;
        let frames = frames
            .iter()
            .chain(&[(DATA, END_STREAM, &[0u8; 5][..])])
            .copied()
            .collect::<Vec<_>>();
        let frames = frames
            .into_iter()
            .flat_map(|(kind, flags, payload)| frame(kind, flags, stream, payload));
        for piece in Vec::from_iter(frames).chunks(self.piece) {
            self.socket.write_all(piece).await?;
        }
        loop {
            let mut head = [0; 9];
            timeout(SOON, self.socket.read_exact(&mut head)).await??;
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            self.socket.read_exact(&mut payload).await?;
            match (head[3], head[5..] == stream.to_be_bytes()) {
                // A gid response has gRPC's prefix, the field's tag and length, and 32 digits.
                (DATA, true) if payload.len() == 5 + 2 + 32 => return Ok(()),
                (DATA | RST_STREAM, true) | (GOAWAY, _) => bail!("{head:?} {payload:?}"),
                (HEADERS, true) => ensure!(head[4] & END_STREAM == 0, "no message"),
                _ => {}
            }
        }
    }
}

#[tokio::test]
async fn a_grpc_call_is_served_with_any_authority_in_any_encoding() -> Result<()> {
    let fixture = Fixture::new().await?;
    let many = ["accede-1.accede.svc:36790"; 40].join(",");
    let huffman_name = [0x40, 0x88, 0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];
    for (address, piece) in fixture.dtm.iter().zip([1, usize::MAX]) {
        let mut connection = Connection::open(address, piece).await?;
        for value in [
            "dtmservice",
            TWO_HOSTS,
            "[::1]:1,[::1]:2",
            "a/b?c=%2C é",
            &many,
        ] {
            for name in [
                &[0x41][..],
                &[0x01],
                &[0x11],
                b"\x40\x0a:authority",
                &huffman_name,
            ] {
                connection.call(&field(name, value)).await?;
            }
        }
        let block = block(&field(&[0x41], TWO_HOSTS));
        let padded = [&[3, 0, 0, 0, 0, 16][..], &block, &[0; 3]].concat();
        let resized = [&[0x3f, 0xe1, 0x1f][..], &block].concat();
        let (first, rest) = block.split_at(block.len() - 3);
        for frames in [
            &[(HEADERS, END_HEADERS | PADDED | PRIORITY, &padded[..])][..],
            &[(HEADERS, END_HEADERS, &resized[..])],
            &[(HEADERS, 0, first), (CONTINUATION, END_HEADERS, rest)],
        ] {
            connection.call_with(frames).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn rewritten_authority_leaves_the_hpack_table_when_the_clients_copy_does() -> Result<()> {
    let fixture = Fixture::new().await?;
    // HPACK's dynamic table holds 4096 bytes, and an entry counts 32 more than its name and value.
    let room = 4096 - 2 * (32 + ":authority".len()) - TWO_HOSTS.len();
    for (length, is_kept) in [(room, true), (room + 1, false)] {
        let mut connection = Connection::open(&fixture.dtm[1], usize::MAX).await?;
        for value in [TWO_HOSTS, &"b".repeat(length)] {
            connection.call(&field(&[0x41], value)).await?;
        }
        let second_newest_entry = [0x80 | 63];
        ensure!(connection.call(&second_newest_entry).await.is_ok() == is_kept);
    }
    Ok(())
}

#[tokio::test]
async fn damaged_header_blocks_get_a_response_and_cause_no_panic() -> Result<()> {
    let (fixture, mut random) = (Fixture::new().await?, StdRng::seed_from_u64(7));
    for _ in 0..300 {
        let mut block = block(&field(&[0x41], TWO_HOSTS));
        block[random.random_range(0..20_usize)] = random.random();
        // Half of the values claim to have Huffman coding.
        block[3] |= random.random::<u8>() & 0x80;
        block.truncate(random.random_range(0..80));
        let flags = END_HEADERS | [0, 0, PADDED, PRIORITY][random.random_range(0..4_usize)];
        let mut connection = Connection::open(&fixture.dtm[1], usize::MAX).await?;
        if let Err(error) = connection.call_with(&[(HEADERS, flags, &block)]).await {
            ensure!(!error.is::<tokio::time::error::Elapsed>(), "{block:?}");
        }
    }
    let mut connection = Connection::open(&fixture.dtm[1], usize::MAX).await?;
    connection.call(&field(&[0x41], TWO_HOSTS)).await?;
    ensure!(!fixture.daemon.as_ref().unwrap().output().contains("panic"));
    Ok(())
}

#[tokio::test]
async fn a_web_page_is_refused_even_if_it_claims_to_send_grpc() -> Result<()> {
    let fixture = Fixture::new().await?;
    let (rebound, foreign) = (("host", "shop.example"), ("origin", "http://shop.example"));
    for address in &fixture.dtm {
        for path in [NEW_GID, "/api/dtmsvr/submit"] {
            for kind in [
                "application/grpc",
                "application/x-www-form-urlencoded",
                "text/plain",
            ] {
                for (headers, status) in [
                    (&[rebound][..], 421),
                    (&[rebound, foreign], 421),
                    (&[foreign], 403),
                ] {
                    let mut request = Client::new().post(format!("http://{address}{path}"));
                    for (name, value) in headers {
                        request = request.header(*name, *value);
                    }
                    let response = request.header("content-type", kind).send().await?;
                    ensure!(response.status() == status, "{path} {kind} {headers:?}");
                }
            }
        }
        // Send a page's request as an HTTP/2 proxy would forward it.
        let mut connection = Connection::open(address, usize::MAX).await?;
        let origin = field(b"\x00\x06origin", foreign.1);
        for host in [rebound.1, TWO_HOSTS, "localhost"] {
            let block = [block(&field(&[0x01], host)), origin.clone()].concat();
            let called = connection
                .call_with(&[(HEADERS, END_HEADERS, &block)])
                .await;
            ensure!(called.is_err(), "{host}");
        }
    }
    Ok(())
}
