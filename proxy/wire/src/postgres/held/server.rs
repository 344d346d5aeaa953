//! A connection to a server, and what the proxy has left in its session.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{DefaultHasher, Hash, Hasher as _},
    sync::{Arc, OnceLock},
};

use bytes::{Bytes, BytesMut};

use super::{Kind, Sql};
use crate::postgres::message::{self, frontend, string};

/// A socket with its buffers.
#[derive(Debug)]
pub struct Pipe<L> {
    /// The socket.
    pub link: L,
    /// The I/O loop appends what it reads.
    pub input: BytesMut,
    /// The I/O loop removes what it has written.
    pub output: BytesMut,
    /// The other side has disconnected, so no more input will arrive.
    pub is_gone: bool,
}

impl<L> Pipe<L> {
    /// Wraps a socket.
    pub fn new(link: L) -> Self {
        Self {
            link,
            input: BytesMut::new(),
            output: BytesMut::new(),
            is_gone: false,
        }
    }
}

/// The name of a prepared statement or a portal.
pub(super) type Name = Box<[u8]>;

/// The name under which the proxy prepares a statement of its own.
pub(super) fn hashed_name(key: impl Hash) -> Name {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    format!("accede {:x}", hasher.finish()).into_bytes().into()
}

/// A prepared statement of a client. It is parsed again on any server that lacks it.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) sql: Arc<Sql>,
    /// The parameter types from its Parse message, or `None` if it was made by SQL's PREPARE.
    pub(super) types: Option<Bytes>,
    /// The types of its result columns, once the client has been told.
    pub(super) columns: OnceLock<Vec<u32>>,
}

impl Prepared {
    /// Its text without the `PREPARE name AS` by which it may have been made.
    pub(super) fn query(&self) -> &[u8] {
        let text = &self.sql.text;
        let keyword = super::sql::word_position(text, "as").filter(|_| self.types.is_none());
        &text[keyword.map_or(0, |at| at + "as".len())..]
    }

    pub(super) fn new(sql: Arc<Sql>, types: Option<Bytes>) -> Arc<Self> {
        Arc::new(Self {
            sql,
            types,
            columns: OnceLock::new(),
        })
    }

    /// Records the body of a RowDescription. Returns false if an earlier one had other types.
    pub(super) fn is_described_by(&self, description: &[u8]) -> bool {
        if self.sql.cursor.is_some() || self.sql.kind != Kind::Work {
            // The columns of FETCH or EXECUTE depend on what a name stands for at the time.
            return true;
        }
        let mut rest = description.get(2..).unwrap_or_default();
        // Each column has a name, and then 18 bytes with its type at offset 6.
        let next = || {
            let field: &[u8; 18];
            (field, rest) = string(rest).1.split_first_chunk()?;
            field[6..].first_chunk().copied().map(u32::from_be_bytes)
        };
        let types: Vec<_> = std::iter::from_fn(next).collect();
        *self.columns.get_or_init(|| types.clone()) == types
    }
}

/// What a prepared statement's name stands for on a server.
#[derive(Debug)]
pub(super) enum Parsed {
    Client(Arc<Prepared>),
    /// One of the proxy's recurring statements, whose name always stands for the same text.
    Command,
    /// A client's statement with the column for its [evidence](super::evidence), or a probe for it.
    Variant(
        #[expect(
            dead_code,
            reason = "keeps the address that the name is made from in use"
        )]
        Arc<Prepared>,
    ),
    /// Anything or nothing, for example because its Parse may have been skipped.
    Unknown,
}

/// The values that a server has reported with ParameterStatus.
pub(super) type Parameters = BTreeMap<Name, Name>;

/// A session on the database, or at another proxy.
#[derive(Debug)]
pub struct Server<L> {
    /// The connection.
    pub pipe: Pipe<L>,
    /// The client that has used the session last.
    pub client: Option<u64>,
    pub(super) statements: HashMap<Name, Parsed>,
    pub(super) parameters: Parameters,
    /// The version of that client's settings that is known to be in force.
    pub(super) settings: Option<u64>,
}

impl<L> Server<L> {
    /// Wraps a new connection.
    pub fn new(link: L) -> Self {
        Self {
            pipe: Pipe::new(link),
            client: None,
            statements: HashMap::new(),
            parameters: Parameters::new(),
            settings: None,
        }
    }

    /// Queues a Query while no client is using the session.
    pub fn send_query(&mut self, sql: &str) {
        // A Query destroys the unnamed statement.
        self.statements.remove(&b""[..]);
        message::write(
            &mut self.pipe.output,
            frontend::QUERY,
            &[sql.as_bytes(), b"\0"],
        );
    }

    /// Notes a statement that the proxy is about to prepare with SQL, unless the session has it
    /// already. Returns whether it has. A session on which that SQL fails must not be used again.
    pub fn note_prepared(&mut self, name: &str) -> bool {
        let before = self
            .statements
            .insert(name.as_bytes().into(), Parsed::Command);
        matches!(before, Some(Parsed::Command))
    }

    /// The names of the prepared statements that meet a condition.
    pub(super) fn names(&self, is_wanted: impl Fn(&[u8], &Parsed) -> bool) -> Vec<Name> {
        let statements = self.statements.iter();
        let wanted = statements.filter(|(name, parsed)| is_wanted(name, parsed));
        wanted.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn major_version(&self) -> u32 {
        let version = self.parameters.get(&b"server_version"[..]);
        let digits = version
            .into_iter()
            .flatten()
            .map_while(|byte| char::from(*byte).to_digit(10));
        digits.take(3).fold(0, |number, digit| 10 * number + digit)
    }

    /// Records the body of a ParameterStatus message.
    pub fn note_parameter(&mut self, body: &[u8]) {
        if !crate::postgres::state::is_announcement(body) {
            let (name, value) = string(body);
            self.parameters.insert(name.into(), string(value).0.into());
        }
    }
}
