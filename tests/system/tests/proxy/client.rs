//! A client that sends any sequence of messages, which drivers would not let a test do.

use std::{collections::BTreeMap, time::Duration};

use accede_proto::Xid;
use accede_proxy_wire::postgres::message::{self, Header, backend, frontend, string};
use accede_test_servers::relay::Stream;
use anyhow::{Context as _, Result, bail, ensure};
use bytes::BytesMut;
use postgres_protocol::{
    authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256},
    message::frontend::{sasl_initial_response, sasl_response},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{fixture::SOON, tls};

/// The password of every role, on a server that asks for one.
const PASSWORD: &[u8] = b"secret";

pub(crate) struct Client {
    stream: Box<dyn Stream>,
    port: u16,
    input: BytesMut,
    output: BytesMut,
    key: Vec<u8>,
    /// The message of the last error.
    pub(crate) error: String,
    /// The hint of the last error.
    pub(crate) hint: String,
    /// The type of each message in the last answer, with the contents that its summary omits.
    pub(crate) messages: String,
    /// The settings that the server has reported.
    pub(crate) parameters: BTreeMap<String, String>,
    /// What the proxy has reported in the same way, as `name=value`.
    pub(crate) announcements: Vec<String>,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(string(bytes).0).into_owned()
}

impl Client {
    pub(crate) async fn connect(port: u16, database: &str, options: &str) -> Result<Self> {
        Self::connect_as("postgres", port, database, options).await
    }

    pub(crate) async fn connect_as(
        role: &str,
        port: u16,
        database: &str,
        options: &str,
    ) -> Result<Self> {
        let mut client = Self {
            stream: tls::connect(port).await?,
            port,
            input: BytesMut::new(),
            output: BytesMut::new(),
            key: Vec::new(),
            error: String::new(),
            hint: String::new(),
            messages: String::new(),
            parameters: BTreeMap::new(),
            announcements: Vec::new(),
        };
        let mut startup = format!("\0\x03\0\0user\0{role}\0database\0{database}\0");
        if !options.is_empty() {
            startup += &format!("options\0{options}\0");
        }
        client.raw(&u32::try_from(startup.len() + 5)?.to_be_bytes());
        client.raw(startup.as_bytes()).raw(b"\0");
        client.authenticate().await?;
        let answer = client.answer().await?;
        ensure!(answer == "idle", "{answer}: {}", client.error);
        Ok(client)
    }

    /// Answers the server's challenges until it accepts the login.
    async fn authenticate(&mut self) -> Result<()> {
        let mut scram = ScramSha256::new(PASSWORD, ChannelBinding::unsupported());
        loop {
            self.send().await?;
            let (tag, body) = timeout(SOON, self.next()).await?.context("closed")?;
            match (tag, &body[..]) {
                (backend::AUTHENTICATION, [0, 0, 0, 0]) => return Ok(()),
                (backend::AUTHENTICATION, [0, 0, 0, 10, ..]) => {
                    sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut self.output)?;
                }
                (backend::AUTHENTICATION, [0, 0, 0, 11, challenge @ ..]) => {
                    scram.update(challenge)?;
                    sasl_response(scram.message(), &mut self.output)?;
                }
                (backend::AUTHENTICATION, [0, 0, 0, 12, proof @ ..]) => scram.finish(proof)?,
                _ => {
                    let answer = self.describe(tag, &body).unwrap_or_default();
                    bail!("{answer}: {}", self.error);
                }
            }
        }
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.output.extend_from_slice(bytes);
        self
    }

    pub(crate) fn message(&mut self, tag: u8, body: &str) -> &mut Self {
        message::write(&mut self.output, tag, &[body.as_bytes()]);
        self
    }

    pub(crate) fn query(&mut self, sql: &str) -> &mut Self {
        self.message(frontend::QUERY, &format!("{sql}\0"))
    }

    pub(crate) fn parse(&mut self, name: &str, sql: &str) -> &mut Self {
        self.message(frontend::PARSE, &format!("{name}\0{sql}\0\0\0"))
    }

    pub(crate) fn execute(&mut self, name: &str) -> &mut Self {
        self.message(frontend::BIND, &format!("\0{name}\0\0\0\0\0\0\0"));
        self.message(frontend::EXECUTE, "\0\0\0\0\0")
    }

    /// Queues a Bind of a named portal, with parameters in text format.
    pub(crate) fn bind(&mut self, portal: &str, name: &str, values: &[&str]) -> &mut Self {
        let count = u16::try_from(values.len()).expect("few values");
        let mut body = format!("{portal}\0{name}\0\0\0").into_bytes();
        body.extend(count.to_be_bytes());
        for value in values {
            let length = u32::try_from(value.len()).expect("a short value");
            body.extend(length.to_be_bytes().iter().chain(value.as_bytes()));
        }
        message::write(&mut self.output, frontend::BIND, &[&body, b"\0\0"]);
        self
    }

    /// Queues an Execute that returns at most this many rows, or all if it is 0.
    pub(crate) fn fetch(&mut self, portal: &str, rows: u32) -> &mut Self {
        let parts = [portal.as_bytes(), b"\0", &rows.to_be_bytes()];
        message::write(&mut self.output, frontend::EXECUTE, &parts);
        self
    }

    pub(crate) fn sync(&mut self) -> &mut Self {
        self.message(frontend::SYNC, "")
    }

    /// Queues statements in the extended protocol, followed by one Sync.
    pub(crate) fn pipeline(&mut self, statements: &[&str]) -> &mut Self {
        for sql in statements {
            self.parse("", sql).execute("");
        }
        self.message(frontend::SYNC, "")
    }

    pub(crate) async fn send(&mut self) -> Result<()> {
        self.stream.write_all(&self.output.split()).await?;
        Ok(self.stream.flush().await?)
    }

    /// Runs a simple query.
    pub(crate) async fn run(&mut self, sql: &str) -> Result<String> {
        self.query(sql).answer().await
    }

    /// Runs simple queries, none of which may fail.
    pub(crate) async fn ok(&mut self, statements: &[&str]) -> Result<()> {
        for sql in statements {
            let answer = self.run(sql).await?;
            ensure!(!answer.contains("error"), "{sql}: {}", self.error);
        }
        Ok(())
    }

    pub(crate) async fn set(&mut self, xid: Xid) -> Result<()> {
        self.ok(&[&format!("SET accede.xid = '{xid}'")]).await
    }

    /// Sends the queued messages and summarizes the response, such as `row 1, SELECT 1, idle`.
    pub(crate) async fn answer(&mut self) -> Result<String> {
        self.answer_up_to(&[backend::READY_FOR_QUERY, backend::COPY_IN_RESPONSE])
            .await
    }

    /// Like [`Self::answer`], but ends at the first message of one of these types.
    pub(crate) async fn answer_up_to(&mut self, last: &[u8]) -> Result<String> {
        self.send().await?;
        self.messages.clear();
        let mut parts = Vec::new();
        loop {
            let next = timeout(SOON, self.next()).await;
            let Some((tag, body)) = next.with_context(|| format!("no answer after {parts:?}"))?
            else {
                parts.push("closed".to_owned());
                return Ok(parts.join(", "));
            };
            self.record(tag, &body);
            parts.extend(self.describe(tag, &body));
            if last.contains(&tag) {
                return Ok(parts.join(", "));
            }
        }
    }

    /// Whether nothing but a ParseComplete arrives for this long. It consumes nothing.
    pub(crate) async fn is_silent_for(&mut self, time: Duration) -> bool {
        while matches!(&self.input[..], [] | [backend::PARSE_COMPLETE, 0, 0, 0, 4]) {
            match timeout(time, self.stream.read_buf(&mut self.input)).await {
                Ok(Ok(1..)) => {}
                Ok(_) => return false,
                Err(_) => return true,
            }
        }
        false
    }

    fn record(&mut self, tag: u8, body: &[u8]) {
        match tag {
            backend::PARAMETER_STATUS if body.starts_with(b"accede.") => {
                let (name, value) = string(body);
                self.announcements
                    .push(format!("{}={}", text(name), text(value)));
            }
            backend::PARAMETER_STATUS => {
                let (name, value) = string(body);
                self.parameters.insert(text(name), text(value));
            }
            backend::ROW_DESCRIPTION | backend::PARAMETER_DESCRIPTION | frontend::COPY_DATA => {
                self.messages += &format!("{}({})", char::from(tag), body.escape_ascii());
            }
            _ => self.messages.push(tag.into()),
        }
    }

    fn describe(&mut self, tag: u8, body: &[u8]) -> Option<String> {
        let field = |tag| {
            body.split(|&byte| byte == 0)
                .find_map(|field| field.strip_prefix(&[tag]))
        };
        Some(match (tag, body) {
            (backend::READY_FOR_QUERY, b"I") => "idle".to_owned(),
            (backend::READY_FOR_QUERY, b"T") => "open".to_owned(),
            (backend::READY_FOR_QUERY, _) => "failed".to_owned(),
            (backend::COPY_IN_RESPONSE, _) => "copy".to_owned(),
            (backend::COMMAND_COMPLETE, _) => text(body),
            (backend::DATA_ROW, _) => format!("row {}", text(body.get(6..)?)),
            (backend::NOTIFICATION_RESPONSE, _) => format!("notification {}", text(&body[4..])),
            (backend::NOTICE_RESPONSE, _) => format!("notice {}", text(field(b'C')?)),
            (backend::ERROR_RESPONSE, _) => {
                self.error = text(field(b'M')?);
                self.hint = text(field(b'H').unwrap_or_default());
                format!("error {}", text(field(b'C')?))
            }
            (backend::BACKEND_KEY_DATA, _) => {
                self.key = body.to_vec();
                return None;
            }
            _ => return None,
        })
    }

    pub(crate) async fn next(&mut self) -> Option<(u8, BytesMut)> {
        loop {
            let header = Header::read(&self.input).expect("a valid message");
            if let Some(header) = header.filter(|header| header.size() <= self.input.len()) {
                let mut whole = self.input.split_to(header.size());
                return Some((header.tag, whole.split_off(message::HEADER_BYTES)));
            }
            self.stream
                .read_buf(&mut self.input)
                .await
                .ok()
                .filter(|&read| read > 0)?;
        }
    }

    pub(crate) async fn cancel(&self) -> Result<()> {
        let mut other = TcpStream::connect(("127.0.0.1", self.port)).await?;
        let length = u32::try_from(8 + self.key.len())?.to_be_bytes();
        other
            .write_all(&[&length[..], &80_877_102_u32.to_be_bytes(), &self.key].concat())
            .await?;
        ensure!(
            other.read(&mut [0]).await? == 0,
            "a cancel request has no answer"
        );
        Ok(())
    }
}
