//! Keeps what the server would keep for a prepared statement, because an execution that the agent
//! runs never reaches the client's own statement.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    Error, Malformed,
    packet::{Fields, is_set, put_string},
};
use crate::limits::MAX_STATEMENT_BYTES;

/// The bytes before the NULL bitmap of an execution: command, id, flags and iteration count.
const EXECUTE_HEAD: usize = 10;

/// The bytes before long data: command, id and parameter number.
const LONG_DATA_HEAD: usize = 7;

/// A parameter's two type bytes, and its value as it is written, or `None` for NULL.
pub type Parameter = ([u8; 2], Option<Bytes>);

/// One of the client's prepared statements.
#[derive(Clone, Debug, Default)]
pub struct Prepared {
    /// The statement's text.
    pub sql: Bytes,
    /// The database and the `sql_mode` in which it was prepared, if the session's may have changed.
    pub origin: Option<Bytes>,
    parameters: usize,
    /// The client sends types only when they change.
    types: Vec<u8>,
    /// The server has not seen the latest types.
    are_types_new: bool,
    /// The commands with long data for the next execution that the proxy has held back.
    long_data: Vec<Bytes>,
    long_bytes: usize,
    /// The server has long data for the next execution, which the proxy has not kept.
    pub has_forwarded_data: bool,
}

impl Prepared {
    /// A statement that the server has just prepared.
    #[must_use]
    pub fn new(sql: Bytes, parameters: u16) -> Self {
        Self {
            sql,
            parameters: parameters.into(),
            ..Self::default()
        }
    }

    /// Whether the client has sent values for the next execution in advance.
    #[must_use]
    pub fn has_long_data(&self) -> bool {
        !self.long_data.is_empty() || self.has_forwarded_data
    }

    /// Holds a COM_STMT_SEND_LONG_DATA back until the execution, or drops one that is `None`
    /// because it was too long. It has no response, so the execution reports that.
    pub fn hold(&mut self, command: Option<Bytes>) {
        let cost = |command: &Bytes| command.len() + 2 * size_of::<Bytes>();
        let length = command.as_ref().map_or(usize::MAX, cost);
        self.long_bytes = self.long_bytes.saturating_add(length);
        match command {
            // A copy, so that the command does not keep the connection's whole buffer alive.
            Some(command) if self.long_bytes <= MAX_STATEMENT_BYTES => {
                self.long_data.push(Bytes::copy_from_slice(&command));
            }
            _ => self.long_data.clear(),
        }
    }

    /// How much memory the long data takes.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        if self.long_data.is_empty() {
            0
        } else {
            self.long_bytes
        }
    }

    /// Discards the long data, as an execution or COM_STMT_RESET does.
    pub fn reset(&mut self) {
        (self.long_data, self.long_bytes, self.has_forwarded_data) = (Vec::new(), 0, false);
    }

    /// Whether [`for_server`](Self::for_server) may change the length of the next execution.
    #[must_use]
    pub fn is_ahead_of_server(&self) -> bool {
        self.are_types_new
    }

    /// Notes the types in an execution, and returns its NULL bitmap and its values.
    fn read<'a>(&mut self, execute: &'a [u8]) -> Result<(&'a [u8], Fields<'a>), Error> {
        if self.long_bytes > MAX_STATEMENT_BYTES {
            return Err(Error::too_large(format!(
                "the session's long data is above the limit of {MAX_STATEMENT_BYTES} bytes while \
                 accede.xid is set; write smaller values"
            )));
        }
        let mut fields = Fields(execute);
        fields.bytes(EXECUTE_HEAD)?;
        let nulls = fields.bytes(self.parameters.div_ceil(8))?;
        if self.parameters > 0 && fields.integer(1)? != 0 {
            fields
                .bytes(2 * self.parameters)?
                .clone_into(&mut self.types);
            self.are_types_new = true;
        }
        Ok((nulls, fields))
    }

    /// Notes the types of an execution that the proxy answers in any way but `for_server`.
    pub fn skip(&mut self, execute: &[u8]) {
        self.long_bytes = 0;
        // The client's error is already known.
        let _ = self.read(execute);
        self.reset();
    }

    /// Returns the commands that run this execution on the server, whose statement is `id`.
    ///
    /// # Errors
    /// If the execution is malformed, or its long data was too long.
    pub fn for_server(&mut self, id: u32, execute: &Bytes) -> Result<Vec<Bytes>, Error> {
        let needs_types = self.are_types_new;
        let (nulls, values) = self.read(execute)?;
        let mut commands = std::mem::take(&mut self.long_data);
        let id = id.to_le_bytes();
        commands.push(if needs_types {
            let head = &execute[5..EXECUTE_HEAD];
            [&execute[..1], &id, head, nulls, &[1], &self.types, values.0]
                .concat()
                .into()
        } else if execute[1..5] != id {
            [&execute[..1], &id, &execute[5..]].concat().into()
        } else {
            execute.clone()
        });
        self.are_types_new = false;
        self.reset();
        Ok(commands)
    }

    /// Returns the command that runs this execution on another statement with the same parameters.
    ///
    /// # Errors
    /// If the execution is malformed or has long data.
    pub fn for_substitute(&mut self, id: u32, execute: &Bytes) -> Result<Bytes, Error> {
        let mut substitute = self.clone();
        substitute.are_types_new = self.parameters > 0;
        self.skip(execute);
        match <[Bytes; 1]>::try_from(substitute.for_server(id, execute)?) {
            Ok([command]) => Ok(command),
            Err(_) => Err(Error::unsupported(
                "this statement cannot take long data; bind the value as a whole",
            )),
        }
    }

    /// Returns the parameters of an execution, with the long data in its place.
    ///
    /// # Errors
    /// If the execution is malformed, or its long data is not all here.
    pub fn parameters(&mut self, execute: &Bytes) -> Result<Vec<Parameter>, Error> {
        let (nulls, mut values) = self.read(execute)?;
        if self.has_forwarded_data {
            return Err(Error::unsupported(
                "accede.xid was set between a statement's long data and its execution; set it first",
            ));
        }
        if self.types.len() != 2 * self.parameters {
            return Err(Malformed.into());
        }
        let mut long: BTreeMap<usize, Vec<u8>> = BTreeMap::new();
        for command in &self.long_data {
            let mut fields = Fields(command);
            fields.bytes(LONG_DATA_HEAD - 2)?;
            long.entry(fields.u16()?.into())
                .or_default()
                .extend(fields.0);
        }
        let parameter = |(number, kind): (usize, &[u8])| {
            let value = match long.get(&number) {
                Some(data) => {
                    let mut value = Vec::new();
                    put_string(&mut value, data);
                    Some(value.into())
                }
                None if is_set(nulls, number) => None,
                None => Some(execute.slice_ref(values.binary_value(kind[0])?)),
            };
            Ok(([kind[0], kind[1]], value))
        };
        self.types.chunks(2).enumerate().map(parameter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn execute(id: u8, rest: &[u8]) -> Bytes {
        [&[0x17, id, 0, 0, 0, 0, 1, 0, 0, 0], rest].concat().into()
    }

    #[test]
    fn types_that_only_the_agent_saw_are_sent_with_the_next_execution() {
        let mut statement = Prepared::new(Bytes::new(), 2);
        let first = execute(7, &[2, 1, 1, 0x80, 0xfd, 0, 5]);
        let expected = [([1, 0x80], Some(Bytes::from(vec![5]))), ([0xfd, 0], None)];
        assert_eq!(statement.parameters(&first).as_deref(), Ok(&expected[..]));
        let second = execute(9, &[2, 0, 6]);
        let with_types = execute(7, &[2, 1, 1, 0x80, 0xfd, 0, 6]);
        assert_eq!(statement.for_server(7, &second), Ok(vec![with_types]));
        assert_eq!(statement.for_server(9, &second), Ok(vec![second]));
    }

    #[test]
    fn long_data_takes_the_place_of_its_parameter() {
        let mut statement = Prepared::new(Bytes::new(), 2);
        for data in [b"ab", b"cd"] {
            statement.hold(Some([&[0x18, 7, 0, 0, 0, 0, 0], &data[..]].concat().into()));
        }
        let parameters = statement.parameters(&execute(7, &[0, 1, 0xfc, 0, 1, 0, 5]));
        let values = parameters.map(|all| all.into_iter().filter_map(|one| one.1).collect());
        assert_eq!(
            values,
            Ok(vec![Bytes::from("\x04abcd"), Bytes::from("\x05")])
        );
    }
}
