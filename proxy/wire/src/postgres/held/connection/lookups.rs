//! Runs a statement that names its row by key without asking who hides rows, unless it finds nothing.
//!
//! Nobody can have inserted a key that exists. That spares most statements a round trip, and keeps them
//! from waiting for the rows whose keys the server has generated, which a report does not have.

use std::sync::Arc;

use accede_proto::rows::Hiders;
use bytes::Buf as _;

use super::{
    Connection, Step,
    local::{Local, Status},
    pipeline::{Effect, Owner},
    reads::Source,
    work::Run,
};
use crate::postgres::{
    held::{Host, Sql},
    message::{backend, frontend::*, string},
};

/// The messages that may follow the Bind of the unnamed portal, in this order.
const DESCRIBE_PORTAL: &[u8] = b"D\0\0\0\x06P\0";
const EXECUTE_PORTAL: &[u8] = b"E\0\0\0\x09\0";
const CLOSE_PORTAL: &[u8] = b"C\0\0\0\x06P\0";

/// Those of them that have arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Execution {
    pub(super) is_described: bool,
    /// The end of the Execute message.
    pub(super) row_limit: [u8; 4],
    pub(super) is_closed: bool,
    /// A Sync follows.
    pub(super) ends_batch: bool,
    /// Their size in bytes.
    pub(super) length: usize,
}

impl Execution {
    pub(super) fn peek(input: &[u8]) -> Option<Self> {
        let described = input.strip_prefix(DESCRIBE_PORTAL);
        let execute = described.unwrap_or(input).strip_prefix(EXECUTE_PORTAL)?;
        let (row_limit, rest) = execute.split_first_chunk()?;
        let closed = rest.strip_prefix(CLOSE_PORTAL);
        let rest = closed.unwrap_or(rest);
        Some(Self {
            is_described: described.is_some(),
            row_limit: *row_limit,
            is_closed: closed.is_some(),
            ends_batch: rest.first() == Some(&SYNC),
            length: input.len() - rest.len(),
        })
    }
}

pub(super) fn has_no_rows(tag: &[u8]) -> bool {
    tag.ends_with(b" 0\0")
}

impl<H: Host> Connection<'_, H> {
    /// Answers the messages that run a lookup, which `bind` has bound from a prepared statement.
    pub(super) async fn execute_lookup(
        &mut self,
        (sql, source): (&Arc<Sql>, Source<'_>),
        bind: &[u8],
        (run, execution): (Run, Execution),
    ) -> Step {
        self.client.pipe.input.advance(execution.length);
        if execution.is_described {
            self.describe_portal(b"", b"P\0").await?;
        }
        let execute = [&[0][..], &execution.row_limit].concat();
        self.run_portal(&run, &execute, true).await?;
        if self.must_look_again(sql).await? {
            let (name, parameters) = string(string(bind).1);
            let run = self.before_bind(sql, source, parameters, true).await?;
            self.servers.ensure_prepared(name, &self.statements);
            self.servers.send(BIND, &[bind], Owner::Proxy, Effect::None);
            self.run_portal(&run, &execute, false).await?;
        }
        if execution.is_closed {
            self.statements.portals.remove(&b""[..]);
            self.reply(backend::CLOSE_COMPLETE, &[], Effect::None);
        }
        Ok(())
    }

    /// Follows a lookup whose command tag is withheld, and ends its batch on the server. Returns whether it
    /// has missed a row that may be visible by now.
    pub(super) async fn must_look_again(&mut self, sql: &Sql) -> Step<bool> {
        if self.batch.search.looked_up.is_none() || self.servers.is_peer() {
            return Ok(false);
        }
        if self.servers.turn.is_some() {
            self.end_batch_on_held().await?;
        } else {
            self.sync().await?;
        }
        self.batch.is_aside = false;
        if !self.client.withheld().is_some_and(has_no_rows) {
            return Ok(false);
        }
        if self.local.status == Status::Idle {
            self.local = Local::default();
        }
        let Some(hiders) = self.hiders_of_missed_rows().await else {
            return Ok(false);
        };
        self.client.discard_withheld();
        self.await_hiders(hiders, sql).await.map(|()| true)
    }

    /// Follows a run without any rows. Returns `None` unless another may have some.
    pub(super) async fn hiders_of_missed_rows(&mut self) -> Option<Hiders> {
        let (rows, began) = self.batch.search.looked_up.take()?;
        let mut hiders = self.host.hiders(&rows, began).await;
        hiders.list.retain(|it| Some(it.xid) != self.scope.xid());
        (hiders.call_for_wait() || hiders.is_incomplete).then_some(hiders)
    }
}
