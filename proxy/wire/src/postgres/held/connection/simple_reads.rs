//! Answers a simple read in one round trip, if its [evidence](crate::postgres::held::evidence) shows that it need
//! not wait.

use std::{sync::Arc, time::Instant};

use bytes::{Buf as _, BytesMut};

use super::{
    Connection, Step,
    batch::Check,
    local::Status,
    lookups::{Execution, has_no_rows},
    pipeline::{Effect, Owner},
    reads::{RELEASE_PROBE, ROLL_BACK_PROBE, Source},
    send::{ALL_ROWS, NAME, NO_PARAMETERS},
};
use crate::{
    limits::MAX_EVIDENCE_ROWS,
    postgres::{
        held::{
            Access, Ended, Host, Select, Simple, Sql,
            evidence::{self, Verdict, Withheld},
            server::{Parsed, Prepared},
        },
        message::{backend, frontend::*, string},
    },
};

/// A simple read as the client has asked for it.
#[derive(Clone, Copy)]
struct Request<'a> {
    sql: &'a Arc<Sql>,
    source: Source<'a>,
    /// The end of its Bind message.
    parameters: &'a [u8],
    /// It is the last statement of its Query, or a Sync follows it.
    ends_batch: bool,
}

/// A result for the client, and its command tag.
type Answer = (Withheld, BytesMut);

impl<H: Host> Connection<'_, H> {
    /// The statement's SELECT, if it may have to wait and is worth running with evidence.
    pub(super) fn simple_read<'s>(&self, sql: &'s Sql) -> Option<(Simple, &'s Select)> {
        let query = self.waiting_query(sql)?;
        let (simple, select) = (query.simple?, query.selects.first()?);
        let is_suitable =
            self.host.wants_evidence(simple.shape) && self.host.catalog().gives_evidence(select);
        is_suitable.then_some((simple, select))
    }

    /// Notes the cost of a simple read that has run as it is, and has ended with this command tag.
    pub(super) fn note_cost(&self, sql: &Sql, tag: &[u8]) {
        let simple = sql.query.as_ref().and_then(|query| query.simple);
        let rows = || str::from_utf8(string(tag.strip_prefix(b"SELECT ")?).0).ok();
        if let Some((simple, began)) = simple.zip(self.batch.read_began)
            && let Some(rows) = rows().and_then(|rows| rows.parse::<u64>().ok())
        {
            let verdict = if rows <= MAX_EVIDENCE_ROWS {
                Verdict::Free
            } else {
                Verdict::Unsuitable
            };
            self.note_verdict(simple, verdict, began);
        }
    }

    fn note_verdict(&self, simple: Simple, verdict: Verdict, began: Instant) {
        let elapsed = self.host.now().saturating_duration_since(began);
        self.host
            .note_simple_read(simple.shape, verdict.pause(elapsed));
    }

    /// Answers a statement of a Query, unless it must run as it is. Returns whether it did.
    pub(super) async fn answer_query(&mut self, sql: &Arc<Sql>, is_last: bool) -> Step<bool> {
        let request = Request {
            sql,
            source: Source::Text,
            parameters: NO_PARAMETERS,
            ends_batch: is_last,
        };
        let Some((result, tag)) = self.read_with_evidence(request).await? else {
            return Ok(false);
        };
        self.client
            .tell(backend::ROW_DESCRIPTION, &result.description);
        self.client.tell_all(&result.rows);
        if is_last {
            self.client.withhold(tag);
        } else {
            self.client.tell(backend::COMMAND_COMPLETE, &tag);
        }
        Ok(true)
    }

    /// Like [`answer_query`](Self::answer_query), for a Bind of the unnamed portal. No server gets that
    /// portal, so the messages that run it to its end must have arrived, and are answered too.
    pub(super) async fn answer_bind(
        &mut self,
        sql: &Arc<Sql>,
        source: Source<'_>,
        parameters: &[u8],
    ) -> Step<bool> {
        let execution = Execution::peek(&self.client.pipe.input);
        let Some(execution) = execution.filter(|it| it.row_limit == ALL_ROWS) else {
            return Ok(false);
        };
        let request = Request {
            sql,
            source,
            parameters,
            ends_batch: execution.ends_batch,
        };
        let Some((result, tag)) = self.read_with_evidence(request).await? else {
            return Ok(false);
        };
        self.client.pipe.input.advance(execution.length);
        self.statements.portals.remove(&b""[..]);
        self.client.tell(backend::BIND_COMPLETE, &[]);
        if execution.is_described {
            self.client
                .tell(backend::ROW_DESCRIPTION, &result.description);
        }
        self.client.tell_all(&result.rows);
        self.client.tell(backend::COMMAND_COMPLETE, &tag);
        if execution.is_closed {
            self.client.tell(backend::CLOSE_COMPLETE, &[]);
        }
        Ok(true)
    }

    /// Returns `None` if the read must go through the probes after all.
    async fn read_with_evidence(&mut self, request: Request<'_>) -> Step<Option<Answer>> {
        let sql = request.sql;
        let (Some((simple, select)), Some(parameters)) = (
            self.simple_read(sql),
            evidence::with_result_format(request.parameters),
        ) else {
            return Ok(None);
        };
        let Some(ended) = self.enter_for_evidence(request).await? else {
            return Ok(None);
        };
        let column = simple.column(select, &sql.text);
        let (before, after) = sql.text.split_at(select.columns.end);
        let added_characters = String::from_utf8_lossy(&column).chars().count();
        self.batch.check = Check::Evidence(Withheld::new(ended, added_characters));
        let has_savepoint = self.guard_probe();
        let text = [before, &column, after].concat();
        let name = self
            .servers
            .prepare_variant(request.source, &text, Owner::Evidence);
        self.send_with_evidence(&name, &parameters, has_savepoint);
        let began = self.host.now();
        let settled = self.settle().await;
        let Check::Evidence(mut result) = std::mem::take(&mut self.batch.check) else {
            unreachable!("no other check runs meanwhile");
        };
        if result.tag.is_none() {
            // A change to a table can outdate the prepared statement.
            let statements = &mut self.servers.current().statements;
            statements.insert(name, Parsed::Unknown);
            result.verdict = Verdict::Unsuitable;
        }
        self.note_verdict(simple, result.verdict, began);
        settled?;

        let tag = result.tag.take();
        if tag.is_none() && has_savepoint {
            self.servers.send_command(ROLL_BACK_PROBE, Effect::None);
            self.servers.send_command(RELEASE_PROBE, Effect::None);
        }
        let is_as_prepared = |prepared: &Arc<Prepared>| {
            // If a table has changed, the client's own statement fails as it should.
            prepared.is_described_by(&result.description)
        };
        let is_usable = |_: &_| {
            result.verdict == Verdict::Free && request.source.prepared().is_none_or(is_as_prepared)
        };
        let Some(tag) = tag.filter(is_usable) else {
            return Ok(None);
        };
        if has_no_rows(&tag)
            && let Some(hiders) = self.hiders_of_missed_rows().await
        {
            return self.await_hiders(hiders, sql).await.map(|()| None);
        }
        self.servers.pipeline.is_work_known = self.is_read_in_autocommit();
        self.admit(Arc::clone(sql), request.parameters)?;
        self.note_success(sql, &tag);
        self.has_run(sql);
        // The Sync has ended the read-only transaction in which further reads would run.
        self.batch.is_aside = false;
        Ok(Some((result, tag)))
    }

    /// Goes to the read's server, and returns what had ended by then. Returns `None` if the read cannot
    /// run there at once.
    async fn enter_for_evidence(&mut self, request: Request<'_>) -> Step<Option<Arc<Ended>>> {
        self.enter(true).await?;
        // An earlier statement of the batch may begin or end a transaction block.
        let unanswered = &self.servers.pipeline.unanswered;
        if unanswered
            .iter()
            .any(|sent| matches!(sent.effect, Effect::Runs(_)))
        {
            self.settle().await?;
            self.enter(true).await?;
        }
        if !self.situation().allows_evidence(request.ends_batch)
            || self
                .excluding_claim(request.sql, request.parameters)
                .is_some()
        {
            return Ok(None);
        }
        self.check(request.sql)?;
        Ok(self.host.ended(self.own.unlocked_at).await)
    }

    fn is_read_in_autocommit(&self) -> bool {
        self.local.status == Status::Idle && self.local.access <= Access::Read
    }

    fn send_with_evidence(&mut self, name: &[u8], parameters: &[u8], has_savepoint: bool) {
        for (tag, parts) in [
            (CLOSE, &[b"P", NAME, b"\0"][..]),
            (BIND, &[NAME, b"\0", name, b"\0", parameters]),
            (DESCRIBE, &[b"P", NAME, b"\0"]),
            (EXECUTE, &[NAME, b"\0", ALL_ROWS]),
        ] {
            self.servers.send(tag, parts, Owner::Evidence, Effect::None);
        }
        if has_savepoint {
            self.servers.send_command(RELEASE_PROBE, Effect::None);
        }
        // Without this answer, the commit of a read in autocommit mode would take a round trip.
        if self.is_read_in_autocommit() {
            self.ask_for_work();
        }
        self.servers.send(SYNC, &[], Owner::Nobody, Effect::None);
    }
}
