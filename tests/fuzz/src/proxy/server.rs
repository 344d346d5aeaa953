//! A model of how PostgreSQL handles messages and transactions, with a toy language for SQL.

use std::collections::HashMap;

use accede_proxy_wire::{
    ErrorResponse,
    postgres::message::{self, Header, backend, frontend, string},
};
use bytes::BytesMut;

/// The command tag of the statements that only the proxy sends.
pub(super) const OWN_TAG: &[u8] = b"OWN\0";

/// The part of a transaction's state that rolling back to a savepoint restores.
#[derive(Clone, Default)]
struct State {
    /// The XID of the global transaction that this local transaction has joined, or 0.
    joined: u8,
    /// For each write: the XID that the client had set, and the XID that the local transaction had
    /// actually joined.
    changes: Vec<(u8, u8)>,
    /// The XID of the undo record, and how many changes it covers.
    sealed: Option<(u8, usize)>,
}

#[derive(Default)]
pub(super) struct Server {
    /// The number of statements that succeed before one is canceled.
    pub(super) fail_after: Option<u8>,
    prepared: HashMap<Vec<u8>, Vec<u8>>,
    portals: HashMap<Vec<u8>, Vec<u8>>,
    state: State,
    savepoint: Option<State>,
    proxy_savepoint: Option<State>,
    in_block: bool,
    has_failed: bool,
    is_skipping: bool,
    /// During a COPY, the type byte of the client message that started it.
    copying: Option<u8>,
    /// Responses that have not been flushed yet.
    buffered: BytesMut,
}

impl Server {
    pub(super) fn status(&self) -> u8 {
        match (self.in_block, self.has_failed) {
            (false, _) => b'I',
            (true, false) => b'T',
            (true, true) => b'E',
        }
    }

    /// Handles one message. Returns false if none has arrived.
    pub(super) fn serve(&mut self, input: &mut BytesMut, output: &mut BytesMut) -> bool {
        let header = Header::read(input).expect("the proxy sends whole messages");
        let Some(header) = header.filter(|header| header.size() <= input.len()) else {
            return false;
        };
        let bytes = input.split_to(header.size());
        let (tag, body) = (header.tag, &bytes[message::HEADER_BYTES..]);
        let fail_after = self.fail_after;
        let (started_by, handled) = match self.copying {
            Some(started_by) => (started_by, self.copy(tag)),
            None if self.is_skipping && tag != frontend::SYNC => return true,
            None => (tag, self.handle(tag, body)),
        };
        let ends = matches!(started_by, frontend::QUERY | frontend::SYNC);
        if handled.is_none() {
            let is_canceled = fail_after.is_some() && self.fail_after.is_none();
            let code = if self.has_failed && !is_canceled {
                "25P02"
            } else {
                "XX000"
            };
            ErrorResponse::new(code, "failed").write(&mut self.buffered);
            (self.copying, self.is_skipping, self.has_failed) = (None, !ends, true);
            if !self.in_block {
                self.end();
            }
        }
        if ends && self.copying.is_none() {
            if !self.in_block {
                self.commit();
            }
            self.answer(backend::READY_FOR_QUERY, &[self.status()]);
        }
        if ends || handled.is_none() || tag == frontend::FLUSH || self.copying.is_some() {
            output.extend_from_slice(&self.buffered.split());
        }
        true
    }

    fn answer(&mut self, tag: u8, body: &[u8]) {
        message::write(&mut self.buffered, tag, &[body]);
    }

    /// Handles a message outside of COPY. Here and in the methods below, `None` means an error.
    fn handle(&mut self, tag: u8, body: &[u8]) -> Option<()> {
        let (first, rest) = string(body);
        let xid = body.last().copied().unwrap_or(0);
        match (tag, first) {
            (frontend::QUERY, sql) => {
                self.prepared.remove(&b""[..]);
                self.portals.remove(&b""[..]);
                self.run(tag, sql, xid)?;
            }
            (frontend::PARSE, name) => {
                let sql = string(rest).0;
                let is_free = name.is_empty() || !self.prepared.contains_key(name);
                (is_free && self.accepts(sql) && !sql.starts_with(b"accede")).then_some(())?;
                self.prepared.insert(name.to_vec(), sql.to_vec());
                self.answer(backend::PARSE_COMPLETE, &[]);
            }
            (frontend::BIND, name) => {
                let sql = self.prepared.get(string(rest).0)?.clone();
                let is_free = name.is_empty() || !self.portals.contains_key(name);
                (is_free && self.accepts(&sql)).then_some(())?;
                self.portals.insert(name.to_vec(), sql);
                self.answer(backend::BIND_COMPLETE, &[]);
            }
            (frontend::EXECUTE, name) => self.run(tag, &self.portals.get(name)?.clone(), xid)?,
            (frontend::DESCRIBE, [_, name @ ..]) => {
                self.portals.get(name)?;
                self.answer(backend::NO_DATA, &[]);
            }
            (frontend::CLOSE, [kind, name @ ..]) => {
                match kind {
                    b'S' => self.prepared.remove(name),
                    _ => self.portals.remove(name),
                };
                self.answer(backend::CLOSE_COMPLETE, &[]);
            }
            (frontend::SYNC, _) => self.is_skipping = false,
            _ => {}
        }
        Some(())
    }

    fn copy(&mut self, tag: u8) -> Option<()> {
        match tag {
            frontend::COPY_DATA => self.may_succeed()?,
            frontend::COPY_DONE => {
                self.copying = None;
                self.answer(backend::COMMAND_COMPLETE, b"COPY\0");
            }
            frontend::COPY_FAIL => return None,
            frontend::FLUSH | frontend::SYNC => {}
            _ => panic!("the server got the message {} during COPY", char::from(tag)),
        }
        Some(())
    }

    fn accepts(&self, sql: &[u8]) -> bool {
        !self.has_failed
            || matches!(
                sql,
                b"COMMIT" | b"ROLLBACK" | b"rollback to" | b"ROLLBACK TO accede" | b"chain"
            )
    }

    fn may_succeed(&mut self) -> Option<()> {
        let left = self.fail_after.take();
        self.fail_after = left.map_or(Some(None), |left| left.checked_sub(1).map(Some))?;
        Some(())
    }

    fn run(&mut self, tag: u8, sql: &[u8], xid: u8) -> Option<()> {
        self.accepts(sql).then_some(())?;
        self.may_succeed()?;
        let (state, mut completion) = (&mut self.state, &b"DONE\0"[..]);
        let number = sql.last().map_or(0, |digit| digit & 3);
        match sql {
            b"fail" => return None,
            b"write" => {
                state.changes.push((xid, state.joined));
                if state.joined != 0 {
                    self.answer(backend::NOTICE_RESPONSE, b"CAC000\0\0");
                }
            }
            b"copy" => {
                state.changes.push((xid, state.joined));
                self.copying = Some(tag);
                self.answer(backend::COPY_IN_RESPONSE, &[0, 0, 0]);
                return Some(());
            }
            b"BEGIN" => self.in_block = true,
            b"COMMIT" => self.commit(),
            b"ROLLBACK" => self.end(),
            b"chain" => {
                self.in_block.then_some(())?;
                self.commit();
                self.in_block = true;
            }
            b"savepoint" => self.savepoint = Some(self.in_block.then(|| state.clone())?),
            b"rollback to" => (*state, self.has_failed) = (self.savepoint.clone()?, false),
            b"SAVEPOINT accede" => {
                (self.proxy_savepoint, completion) = (Some(state.clone()), OWN_TAG);
            }
            b"ROLLBACK TO accede" => {
                *state = self.proxy_savepoint.take().expect("the proxy has set it");
                (self.has_failed, completion) = (false, OWN_TAG);
            }
            b"deallocate" => self.prepared.retain(|name, _| name.is_empty()),
            _ if sql.starts_with(b"join") => {
                (state.joined == number || state.changes.is_empty()).then_some(())?;
                (state.joined, completion) = (number, OWN_TAG);
            }
            _ if sql.starts_with(b"seal") => {
                (state.joined == number || state.changes.is_empty()).then_some(())?;
                (state.sealed, completion) = (Some((number, state.changes.len())), OWN_TAG);
            }
            _ => {}
        }
        self.answer(backend::COMMAND_COMPLETE, completion);
        Some(())
    }

    fn commit(&mut self) {
        let State {
            changes, sealed, ..
        } = &self.state;
        for &(set, joined) in changes.iter().filter(|_| !self.has_failed) {
            assert_eq!(
                set, joined,
                "a change was made under another XID than the client's"
            );
            let record = (set != 0).then_some((set, changes.len()));
            assert_eq!(
                *sealed, record,
                "a change committed without its undo record"
            );
        }
        self.end();
    }

    fn end(&mut self) {
        (self.state, self.savepoint) = (State::default(), None);
        (self.in_block, self.has_failed) = (false, false);
        self.proxy_savepoint = None;
        self.portals.clear();
    }
}
