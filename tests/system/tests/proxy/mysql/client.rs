//! A client that sends the packets of any driver, and hides nothing of the answers.

use accede_proxy_wire::mysql::{Error, Part, Response, Shape, answer, command, packet};
use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::fixture::SOON;

pub(super) const FOUND_ROWS: u32 = 1 << 1;
pub(super) const LOCAL_FILES: u32 = 1 << 7;
pub(super) const MULTI_STATEMENTS: u32 = 1 << 16;
pub(super) const DEPRECATE_EOF: u32 = 1 << 24;

/// A database name, protocol 4.1, transactions, secure connections, several results and plugins.
const USUAL: u32 = 1 << 3 | 1 << 9 | 1 << 13 | 1 << 15 | 1 << 17 | 1 << 19;

/// MariaDB's extended types, which MySQL ignores.
const EXTENDED: u32 = 1 << 3;

pub(super) struct Client {
    pub(super) stream: TcpStream,
    input: BytesMut,
    sequence: u8,
    deprecates_eof: bool,
    pub(super) connection_id: u32,
}

/// A whole response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Answer {
    /// The name and the type of each column.
    pub(super) columns: Vec<(String, u8)>,
    pub(super) rows: Vec<Vec<u8>>,
    /// The row count and the generated key of each OK packet, which are small.
    pub(super) counts: Vec<[u8; 2]>,
    /// Whether the session is in a transaction (1), and whether it autocommits (2).
    pub(super) status: Option<u16>,
    pub(super) warnings: u16,
    pub(super) error: Option<Error>,
}

/// A parameter's type, and its value as it is written.
pub(super) type Parameter = (u8, Option<Vec<u8>>);

pub(super) fn integer(value: i64) -> Parameter {
    (0x08, Some(value.to_le_bytes().into()))
}

pub(super) fn string(value: &[u8]) -> Parameter {
    (0xfd, Some([&[value.len() as u8], value].concat()))
}

impl Client {
    /// Logs in as root, who has no password.
    pub(super) async fn connect(port: u16, database: &str, capabilities: u32) -> Result<Self> {
        let login = format!("root\0\0{database}\0mysql_native_password\0");
        Self::log_in(port, capabilities, &login).await
    }

    /// `rest` holds the user, the answer to the challenge, the database and the plugin.
    pub(super) async fn log_in(port: u16, capabilities: u32, rest: &str) -> Result<Self> {
        let mut client = Self {
            stream: TcpStream::connect(("127.0.0.1", port)).await?,
            input: BytesMut::new(),
            sequence: 0,
            deprecates_eof: capabilities & DEPRECATE_EOF != 0,
            connection_id: 0,
        };
        client.stream.set_nodelay(true)?;
        let greeting = client.read().await?;
        if let (0xff, Some(error)) = (greeting[0], Error::of(&[(Part::Error, greeting.clone())])) {
            bail!("{error:?}");
        }
        let version = greeting
            .iter()
            .position(|&byte| byte == 0)
            .context("no version")?;
        client.connection_id = greeting.slice(version + 1..).get_u32_le();
        let flags = (USUAL | capabilities).to_le_bytes();
        let head = [
            &flags[..],
            &[0, 0, 0, 64, 45],
            &[0; 19],
            &EXTENDED.to_le_bytes(),
        ]
        .concat();
        client.write(&[&head, rest.as_bytes()].concat()).await?;
        client.finish_login().await?;
        Ok(client)
    }

    pub(super) async fn finish_login(&mut self) -> Result<()> {
        loop {
            let packet = self.read().await?;
            match packet[0] {
                0 => return Ok(()),
                0xff => bail!("{:?}", Error::of(&[(Part::Error, packet)])),
                _ => self.write(&[]).await?,
            }
        }
    }

    /// Reads a packet, and checks its sequence numbers.
    pub(super) async fn read(&mut self) -> Result<Bytes> {
        let mut whole = Vec::new();
        loop {
            let Some((sequence, frame)) = packet::take_frame(&mut self.input) else {
                let count = timeout(SOON, self.stream.read_buf(&mut self.input)).await??;
                ensure!(count > 0, "the connection is closed");
                continue;
            };
            ensure!(
                sequence == self.sequence,
                "frame {sequence} is not {}",
                self.sequence
            );
            self.sequence = sequence.wrapping_add(1);
            whole.extend_from_slice(&frame);
            if frame.len() < packet::FULL_FRAME {
                return Ok(whole.into());
            }
        }
    }

    pub(super) async fn write(&mut self, payload: &[u8]) -> Result<()> {
        let mut output = BytesMut::new();
        packet::write(&mut output, &mut self.sequence, payload);
        Ok(self.stream.write_all(&output).await?)
    }

    /// Sends a command without reading its response.
    pub(super) async fn send(&mut self, command: &[u8]) -> Result<()> {
        self.sequence = 0;
        self.write(command).await
    }

    pub(super) async fn start(&mut self, sql: impl AsRef<[u8]>) -> Result<()> {
        self.send(&[&[command::QUERY], sql.as_ref()].concat()).await
    }

    pub(super) async fn finish(&mut self) -> Result<Answer> {
        Ok(self.response(Shape::Results).await?.0)
    }

    async fn response(&mut self, shape: Shape) -> Result<(Answer, Response)> {
        let (mut response, mut answer) =
            (Response::new(shape, self.deprecates_eof), Answer::default());
        while !response.is_done() {
            let packet = self.read().await?;
            match response
                .advance(&packet)
                .ok()
                .context("a malformed packet")?
            {
                Part::Column => {
                    let fields = answer::text_values(&packet[..packet.len() - 13]);
                    let name = fields
                        .ok()
                        .and_then(|fields| *fields.get(4)?)
                        .context("no name")?;
                    let name = String::from_utf8_lossy(name).into_owned();
                    answer.columns.push((name, packet[packet.len() - 6]));
                }
                Part::Row => answer.rows.push(packet.into()),
                Part::Ok => answer.counts.push([packet[1], packet[2]]),
                Part::Error => answer.error = Error::of(&[(Part::Error, packet)]),
                Part::End | Part::Other => {}
            }
        }
        answer.status = response.status.map(|flags| flags & 3);
        answer.warnings = response.warnings;
        Ok((answer, response))
    }

    /// Runs a command. The answer may be an error.
    pub(super) async fn command(&mut self, command: &[u8]) -> Result<Answer> {
        self.send(command).await?;
        Ok(self
            .response(Shape::of(command).unwrap_or(Shape::One))
            .await?
            .0)
    }

    /// Runs a text. The answer may be an error.
    pub(super) async fn query(&mut self, sql: impl AsRef<[u8]>) -> Result<Answer> {
        self.start(sql).await?;
        self.finish().await
    }

    /// Runs a text that must succeed.
    pub(super) async fn run(&mut self, sql: &str) -> Result<Answer> {
        let answer = self.query(sql).await?;
        ensure!(answer.error.is_none(), "{sql:.200}: {:?}", answer.error);
        Ok(answer)
    }

    pub(super) async fn ok(&mut self, texts: &[&str]) -> Result<()> {
        for sql in texts {
            self.run(sql).await?;
        }
        Ok(())
    }

    /// Runs a text that must fail with this error number, and returns the message.
    pub(super) async fn fails(&mut self, sql: &str, number: u16) -> Result<String> {
        let error = self.query(sql).await?.error;
        let error = error.with_context(|| format!("{sql:.200} has succeeded"))?;
        ensure!(error.number == number, "{sql:.200}: {error:?}");
        Ok(error.message)
    }

    pub(super) async fn set(&mut self, value: impl std::fmt::Display) -> Result<Answer> {
        self.run(&format!("SET accede.xid = '{value}'")).await
    }

    /// The first value of a query.
    pub(super) async fn value(&mut self, sql: &str) -> Result<String> {
        let answer = self.run(sql).await?;
        let values = answer::text_values(answer.rows.first().context("no row")?);
        let value = values.ok().context("a malformed row")?[0];
        Ok(String::from_utf8_lossy(value.unwrap_or(b"NULL")).into_owned())
    }

    pub(super) async fn prepare(&mut self, sql: &str) -> Result<u32> {
        self.send(&[&[command::STMT_PREPARE], sql.as_bytes()].concat())
            .await?;
        let (answer, response) = self.response(Shape::Prepared).await?;
        Ok(response
            .prepared
            .with_context(|| format!("{sql}: {:?}", answer.error))?
            .0)
    }

    /// Executes a prepared statement. Drivers send its types only when they change.
    pub(super) async fn execute(
        &mut self,
        id: u32,
        parameters: &[Parameter],
        with_types: bool,
    ) -> Result<Answer> {
        let mut execute = [
            &[command::STMT_EXECUTE][..],
            &id.to_le_bytes(),
            &[0, 1, 0, 0, 0],
        ]
        .concat();
        if !parameters.is_empty() {
            let nulls = parameters
                .iter()
                .enumerate()
                .filter(|(_, (_, value))| value.is_none());
            execute.extend([nulls.map(|(bit, _)| 1 << bit).sum(), u8::from(with_types)]);
            execute.extend(
                parameters
                    .iter()
                    .filter(|_| with_types)
                    .flat_map(|(kind, _)| [*kind, 0]),
            );
            execute.extend(
                parameters
                    .iter()
                    .filter_map(|(_, value)| value.as_ref())
                    .flatten(),
            );
        }
        self.command(&execute).await
    }
}
