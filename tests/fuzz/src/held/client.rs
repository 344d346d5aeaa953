//! A client that sends one statement at a time, and knows what it should see.

use std::collections::{BTreeMap, VecDeque};

use accede_proxy_wire::postgres::message::{self, backend, frontend::*};
use bytes::BytesMut;

use super::transaction::Transaction;

/// A row that a client has tried to write.
#[derive(Debug)]
pub(super) struct Row {
    /// 0 if the client had none.
    pub(super) xid: u64,
    pub(super) fate: Fate,
}

/// What a client knows about the local commit of its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Uncommitted,
    Requested,
    Acknowledged,
}

pub(super) type Rows = BTreeMap<usize, Row>;

#[derive(Default)]
pub(super) struct Client {
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
    pub(super) is_gone: bool,
    pub(super) cancels: bool,
    /// The statement that has not been answered yet. It is empty for the login.
    pub(super) running: Option<String>,
    /// The messages of that statement, which leave one by one.
    unsent: VecDeque<BytesMut>,
    /// The rows that it would commit.
    committing: Vec<usize>,
    has_failed: bool,
    is_in_block: bool,
    has_prepared_read: bool,
    xid: u64,
    expected: Transaction,
}

impl Client {
    pub(super) fn new() -> Self {
        Self {
            running: Some(String::new()),
            ..Self::default()
        }
    }

    pub(super) fn start(&mut self, sql: String, is_extended: bool, rows: &mut Rows) {
        if let Some(row) = sql.strip_prefix("write ").and_then(|row| row.parse().ok()) {
            rows.insert(
                row,
                Row {
                    xid: self.xid,
                    fate: Fate::Uncommitted,
                },
            );
            self.committing.extend((!self.is_in_block).then_some(row));
        } else if sql == "COMMIT" {
            self.committing = self.expected.rows().to_vec();
        }
        set_fate(&self.committing, Fate::Requested, rows);
        if is_extended {
            // All clients use the same name for their own read.
            let name = if sql.starts_with("read") { "read" } else { "" };
            if name.is_empty() || !self.has_prepared_read {
                self.queue(PARSE, &format!("{name}\0{sql}\0\0\0"));
            }
            self.queue(BIND, &format!("\0{name}\0\0\0\0\0\0\0"));
            self.queue(EXECUTE, "\0\0\0\0\0");
            self.queue(SYNC, "");
        } else {
            self.queue(QUERY, &format!("{sql}\0"));
        }
        self.running = Some(sql);
    }

    fn queue(&mut self, tag: u8, body: &str) {
        let mut bytes = BytesMut::new();
        message::write(&mut bytes, tag, &[body.as_bytes()]);
        self.unsent.push_back(bytes);
    }

    /// Reads its responses, and sends one message. Returns false if it has none to send.
    pub(super) fn step(&mut self, rows: &mut Rows) -> bool {
        if self.is_gone {
            return false;
        }
        while let Ok(Some((tag, body))) = message::take(&mut self.input) {
            // This one may arrive at any time.
            if tag != backend::PARAMETER_STATUS {
                self.receive(tag, &body, rows);
            }
        }
        let next = self.unsent.pop_front();
        next.map(|bytes| self.output.extend_from_slice(&bytes))
            .is_some()
    }

    fn receive(&mut self, tag: u8, body: &[u8], rows: &mut Rows) {
        let sql = self.running.clone().expect("the proxy only answers");
        match tag {
            backend::ERROR_RESPONSE => self.has_failed = true,
            backend::COMMAND_COMPLETE => {
                self.has_failed |= sql == "COMMIT" && body == b"ROLLBACK\0"
            }
            backend::PARSE_COMPLETE => self.has_prepared_read |= sql.starts_with("read"),
            backend::DATA_ROW => self.check_read(&sql, &message::columns(body), rows),
            backend::READY_FOR_QUERY => self.finish(&sql, body != b"I", rows),
            _ => {}
        }
    }

    /// The columns are the statement's client, its settings, and the uncommitted rows that it saw.
    fn check_read(&self, sql: &str, columns: &[String], rows: &Rows) {
        let own = &self.expected;
        assert_eq!(
            format!("read {}", columns[0]),
            sql,
            "another statement has run"
        );
        assert_eq!(
            columns[1..3],
            [own.setting("tenant"), own.setting("role")],
            "the settings of {sql}"
        );
        let seen: Vec<usize> = columns[3..].iter().flat_map(|row| row.parse()).collect();
        for number in &seen {
            let row = &rows[number];
            let is_shared = row.xid != 0 && row.xid == self.xid && row.fate != Fate::Uncommitted;
            assert!(
                is_shared || own.rows().contains(number) && [0, self.xid].contains(&row.xid),
                "{sql} saw {number}: {row:?}"
            );
        }
        assert!(
            own.rows().iter().all(|row| seen.contains(row)),
            "{sql} missed its own write"
        );
    }

    fn finish(&mut self, sql: &str, is_in_block: bool, rows: &mut Rows) {
        let takes_effect = !std::mem::take(&mut self.has_failed) && sql != "ROLLBACK";
        if takes_effect {
            assert!(self.expected.run(sql).is_some(), "{sql} should have failed");
            let xid = sql.strip_prefix("xid ").and_then(|xid| xid.parse().ok());
            self.xid = xid.unwrap_or(self.xid);
        }
        let is_end = matches!(sql, "COMMIT" | "ROLLBACK");
        assert!(
            is_in_block || !self.is_in_block || is_end,
            "{sql} has ended the transaction"
        );
        set_fate(
            &std::mem::take(&mut self.committing),
            Fate::Uncommitted,
            rows,
        );
        if !is_in_block {
            set_fate(&self.expected.end(takes_effect), Fate::Acknowledged, rows);
        }
        (self.running, self.is_in_block) = (None, is_in_block);
    }
}

fn set_fate(numbers: &[usize], fate: Fate, rows: &mut Rows) {
    for number in numbers {
        rows.entry(*number).and_modify(|row| row.fate = fate);
    }
}
