//! Encodes the frames of a Seata client, independently of the coordinator's codec.

use anyhow::{Context as _, Result};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The frame type of a request that expects a response.
pub const ASK: u8 = 0;
/// The frame type of a response.
pub const ANSWER: u8 = 1;
/// The frame type of the server's heartbeats.
const PONG: u8 = 4;
/// The length of a frame's header, including the message type.
const HEAD: usize = 18;

/// Encodes a string with a 16-bit length prefix.
#[must_use]
pub fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

/// Encodes a string with a 32-bit length prefix.
#[must_use]
pub fn long(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
}

/// Encodes the leading fields of a client's registration, for the application `shop`.
#[must_use]
pub fn who(version: &str) -> Vec<u8> {
    who_of("shop", version)
}

/// Like [`who`], encodes the leading fields of a client's registration, but for the given
/// application.
#[must_use]
pub fn who_of(application: &str, version: &str) -> Vec<u8> {
    [version, application, "group", ""].map(text).concat()
}

/// Encodes a frame with a message of the type `code`.
#[must_use]
pub fn frame(kind: u8, id: u32, code: u8, fields: &[&[u8]]) -> Vec<u8> {
    let body = fields.concat();
    let length = ((HEAD + body.len()) as u32).to_be_bytes();
    [
        &[0xda, 0xda, 1][..],
        &length,
        &[0, 16, kind, 1, 0],
        &id.to_be_bytes(),
        &[0, code],
        &body,
    ]
    .concat()
}

/// A frame that the server has sent.
#[derive(Debug)]
pub struct Frame {
    /// The request id, which the response repeats.
    pub id: u32,
    /// The message type.
    pub code: u8,
    /// The message's encoded fields.
    pub fields: Vec<u8>,
}

impl Frame {
    /// Reads the next frame, skipping heartbeats.
    ///
    /// # Errors
    /// If the connection ends.
    pub async fn read(from: &mut (impl AsyncRead + Unpin)) -> Result<Self> {
        let mut head = [0; HEAD];
        head[9] = PONG;
        while head[9] == PONG {
            from.read_exact(&mut head[..HEAD - 2]).await?;
        }
        from.read_exact(&mut head[HEAD - 2..]).await?;
        let length = (u32::from_be_bytes(head[3..7].try_into()?) as usize).checked_sub(HEAD);
        let mut fields = vec![0; length.context("a frame has no message")?];
        from.read_exact(&mut fields).await?;
        Ok(Self {
            id: u32::from_be_bytes(head[12..16].try_into()?),
            code: head[17],
            fields,
        })
    }

    /// The XID in the response to a begin request.
    #[must_use]
    pub fn xid(&self) -> String {
        String::from_utf8_lossy(&self.fields[4..self.fields.len() - 2]).into_owned()
    }

    /// Encodes the response to this phase-two order, with the given branch status.
    #[must_use]
    pub fn answer(&self, status: u8) -> Vec<u8> {
        let xid_and_branch = &self.fields[..2 + usize::from(self.fields[1]) + 8];
        frame(
            ANSWER,
            self.id,
            self.code + 1,
            &[&[1, 0], xid_and_branch, &[status]],
        )
    }
}
