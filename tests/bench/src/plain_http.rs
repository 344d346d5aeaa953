//! A minimal HTTP/1.1 implementation for the load generator. A library would take a third of two
//! cores away from the server under test.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

type Connection = BufReader<TcpStream>;

/// An HTTP client that keeps one connection for each request in flight.
pub(crate) struct Client {
    server: SocketAddr,
    idle: Mutex<Vec<Connection>>,
}

impl Client {
    pub(crate) fn new(server: SocketAddr) -> Self {
        Self {
            server,
            idle: Mutex::default(),
        }
    }

    /// Sends a POST request and returns the response body.
    pub(crate) async fn post(&self, path: &str, json: &str) -> Result<String> {
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => BufReader::new(TcpStream::connect(self.server).await?),
        };
        let (host, length) = (self.server, json.len());
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{json}"
        );
        connection.write_all(request.as_bytes()).await?;
        let answer = read_body(&mut connection).await?;
        self.idle.lock().push(connection);
        Ok(answer)
    }
}

/// Responds to every request with an empty JSON object.
pub(crate) async fn serve(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            let (mut connection, answer) = (
                BufReader::new(stream),
                b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}",
            );
            while read_body(&mut connection).await.is_ok()
                && connection.write_all(answer).await.is_ok()
            {}
        });
    }
}

async fn read_body(connection: &mut Connection) -> Result<String> {
    let (mut line, mut length) = (String::new(), None);
    while line != "\r\n" {
        line.clear();
        ensure!(
            connection.read_line(&mut line).await? > 0,
            "the connection was closed"
        );
        if let Some((_, value)) = line
            .split_once(':')
            .filter(|(name, _)| name.eq_ignore_ascii_case("content-length"))
        {
            length = Some(value.trim().parse()?);
        }
    }
    let mut body = vec![0; length.context("a message has no content-length")?];
    connection.read_exact(&mut body).await?;
    Ok(String::from_utf8(body)?)
}
