//! A model of a PostgreSQL session, which knows the toy language and the proxy's own statements.

use std::collections::{BTreeMap, BTreeSet};

use accede_proxy_wire::{
    ErrorResponse,
    postgres::{
        codes,
        message::{self, backend::*, frontend, string},
    },
};
use bytes::{Buf as _, BufMut as _, BytesMut};

use super::transaction::Transaction;

pub(super) const HAS_WRITTEN: &str = "pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL";

/// An error's SQLSTATE.
type Outcome = Result<(), &'static str>;

#[derive(Clone, Copy, Default, PartialEq)]
enum Status {
    #[default]
    Idle,
    Open,
    Failed,
}

#[derive(Default)]
pub(super) struct Session {
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
    pub(super) is_gone: bool,
    /// The next message fails, if it has arrived.
    pub(super) is_canceled: bool,
    /// What the server sends only at a Flush, a Sync or an error.
    buffered: BytesMut,
    statements: BTreeMap<Vec<u8>, String>,
    portals: BTreeMap<Vec<u8>, String>,
    transaction: Transaction,
    status: Status,
    is_skipping: bool,
}

impl Session {
    /// Handles one message. Returns false if there is none.
    pub(super) fn step(&mut self, committed: &mut BTreeSet<usize>) -> bool {
        let is_canceled = std::mem::take(&mut self.is_canceled);
        if self.is_gone || self.input.is_empty() {
            return false;
        }
        // Only the startup packet has no type.
        if self.input[0] == 0 {
            self.input.advance(self.input.len());
            self.ready(committed);
            return true;
        }
        let (tag, body) = message::take(&mut self.input)
            .ok()
            .flatten()
            .expect("the proxy writes whole messages");
        self.is_skipping &= tag != frontend::SYNC;
        let outcome = match tag {
            _ if self.is_skipping => return true,
            frontend::QUERY | frontend::PARSE | frontend::BIND | frontend::EXECUTE
                if is_canceled =>
            {
                Err(codes::QUERY_CANCELED)
            }
            _ => self.handle(tag, &body, committed),
        };
        if let Err(code) = outcome {
            ErrorResponse::new(code, "from the server").write(&mut self.buffered);
            self.is_skipping = tag != frontend::QUERY;
            match self.status {
                Status::Idle => drop(self.transaction.end(false)),
                _ => self.status = Status::Failed,
            }
        }
        if matches!(tag, frontend::QUERY | frontend::SYNC) {
            self.ready(committed);
        } else if tag == frontend::FLUSH || outcome.is_err() {
            self.output.extend_from_slice(&self.buffered.split());
        }
        true
    }

    fn ready(&mut self, committed: &mut BTreeSet<usize>) {
        if self.status == Status::Idle {
            committed.extend(self.transaction.end(true));
            self.portals.clear();
        }
        self.send(READY_FOR_QUERY, &[b"ITE"[self.status as usize]]);
        self.output.extend_from_slice(&self.buffered.split());
    }

    fn send(&mut self, tag: u8, body: &[u8]) {
        message::write(&mut self.buffered, tag, &[body]);
    }

    fn handle(&mut self, tag: u8, body: &[u8], committed: &mut BTreeSet<usize>) -> Outcome {
        let (first, rest) = string(body);
        let (second, _) = string(rest);
        let text = |bytes| str::from_utf8(bytes).expect("all texts are ASCII");
        match (tag, first) {
            (frontend::QUERY, sql) => {
                self.statements.remove(&b""[..]);
                text(sql)
                    .split("; ")
                    .try_for_each(|sql| self.run(sql, committed))?;
            }
            (frontend::PARSE, _) if text(second).contains("accede proxy refused") => {
                return Err(codes::SYNTAX_ERROR);
            }
            (frontend::PARSE, name) => {
                self.check_not_failed(text(second))?;
                let earlier = self
                    .statements
                    .insert(name.to_vec(), text(second).to_owned());
                assert!(
                    name.is_empty() || earlier.is_none(),
                    "{earlier:?} was still prepared"
                );
                self.send(PARSE_COMPLETE, &[]);
            }
            (frontend::BIND, portal) => {
                let sql = self
                    .statements
                    .get(second)
                    .expect("the statement is prepared");
                self.check_not_failed(sql)?;
                self.portals.insert(portal.to_vec(), sql.clone());
                self.send(BIND_COMPLETE, &[]);
            }
            (frontend::EXECUTE, portal) => {
                let sql = self.portals.remove(portal).expect("the portal is bound");
                self.run(&sql, committed)?;
            }
            (frontend::CLOSE, [kind, name @ ..]) => {
                if *kind == b'S' {
                    self.statements.remove(name);
                }
                self.send(CLOSE_COMPLETE, &[]);
            }
            // Only a read with evidence has a description, which is just long enough for that column.
            (frontend::DESCRIBE, b"Paccede") => {
                self.send(ROW_DESCRIPTION, &[&[0, 1][..], &[0; 34]].concat());
            }
            (frontend::DESCRIBE, _) => self.send(NO_DATA, &[]),
            _ => {}
        }
        Ok(())
    }

    fn check_not_failed(&self, sql: &str) -> Outcome {
        let is_allowed =
            self.status != Status::Failed || sql == "COMMIT" || sql.starts_with("ROLLBACK");
        is_allowed.then_some(()).ok_or(codes::FAILED_TRANSACTION)
    }

    fn run(&mut self, sql: &str, committed: &mut BTreeSet<usize>) -> Outcome {
        self.check_not_failed(sql)?;
        let (sql, evidence) = sql
            .split_once(", pg_catalog.concat_ws")
            .unwrap_or((sql, ""));
        let (mut tag, rest) = sql.split_once(' ').unwrap_or((sql, ""));
        match (tag, rest) {
            ("BEGIN", _) => self.status = Status::Open,
            ("COMMIT" | "ROLLBACK", "") => {
                if std::mem::take(&mut self.status) == Status::Failed {
                    tag = "ROLLBACK";
                }
                committed.extend(self.transaction.end(tag == "COMMIT"));
            }
            ("SAVEPOINT", _) if self.status == Status::Idle => {
                return Err(codes::NO_ACTIVE_TRANSACTION);
            }
            ("read", client) => {
                let own = &self.transaction;
                let mut row = [client, own.setting("tenant"), own.setting("role")]
                    .map(String::from)
                    .to_vec();
                row.extend(own.rows().iter().map(usize::to_string));
                if !evidence.is_empty() {
                    // Every other read is in doubt.
                    row.push(format!("1 {} 0", row.len() % 2));
                }
                self.send_row(&row);
            }
            // Every probe finds a row to wait for.
            ("WITH", _) => self.send_row(&["1/(0,1)".to_owned()]),
            ("SELECT", columns) => self.select(columns),
            _ => {
                self.transaction
                    .run(sql)
                    .ok_or(codes::INVALID_PARAMETER_VALUE)?;
                if tag == "ROLLBACK" {
                    self.status = Status::Open;
                } else if tag == "write" {
                    tag = "INSERT 0 1";
                }
            }
        }
        self.send(COMMAND_COMPLETE, &[tag.as_bytes(), b"\0"].concat());
        Ok(())
    }

    /// Runs a query with which the proxy applies or reads settings, or asks for writes.
    fn select(&mut self, columns: &str) {
        let own = &mut self.transaction;
        for call in columns.split("set_config('").skip(1) {
            // The proxy's statement leaves a setting alone if it has the value already.
            if let [name, _, value, rest] = call.splitn(4, '\'').collect::<Vec<_>>()[..]
                && own.setting(name) != value
            {
                own.set(name, value, rest.starts_with(", true"));
            }
        }
        let in_hex = |call: &str| {
            let value = own.setting(call.split('\'').next().unwrap_or_default());
            value
                .bytes()
                .fold("x".to_owned(), |hex, byte| format!("{hex}{byte:02x}"))
        };
        let reads = columns
            .split("convert_to(pg_catalog.current_setting('")
            .skip(1);
        let mut row: Vec<_> = reads.map(in_hex).collect();
        let has_written = if columns.starts_with(HAS_WRITTEN) {
            !own.rows().is_empty()
        } else {
            own.has_local_writes()
        };
        row.push(if has_written { "t" } else { "f" }.to_owned());
        self.send_row(&row);
    }

    fn send_row(&mut self, columns: &[String]) {
        let mut body = (columns.len() as u16).to_be_bytes().to_vec();
        for column in columns {
            body.put_u32(column.len() as u32);
            body.put_slice(column.as_bytes());
        }
        self.send(DATA_ROW, &body);
    }
}
