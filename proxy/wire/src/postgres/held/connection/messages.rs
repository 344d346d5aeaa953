//! Handles the client's messages, batch by batch.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;

use super::{
    Batch, Connection, Place, Step, Stop,
    batch::Phase,
    local::{Local, Status, Turn},
    lookups::Execution,
    pipeline::{Effect, Owner},
    reads::Source,
    send::{ALL_ROWS, NAME, NO_PARAMETERS},
    statements::Portal,
    work::Run,
};
use crate::{
    ErrorResponse, limits,
    postgres::{
        codes,
        doubt::NONE,
        held::{
            Access, Bound, Host, Kind, Part, Sql,
            server::{Parsed, Prepared},
        },
        message::{backend, frontend::*, string},
        names::significant,
        queue::ends_with_ready,
        session::{REFUSED, large_objects},
    },
};

impl<H: Host> Connection<'_, H> {
    pub(super) async fn serve_batch(&mut self) -> Step {
        loop {
            let Some((tag, body)) = self.poll_client().await? else {
                if self.local.turn == Turn::Wanted {
                    Box::pin(self.yield_turn()).await?;
                }
                continue;
            };
            match tag {
                TERMINATE => return Err(Stop::Close(None)),
                // The client sent these before it learned that its COPY had failed.
                COPY_DATA | COPY_DONE | COPY_FAIL => continue,
                _ => {}
            }
            if !self.batch.phase.is_in_batch() {
                self.batch.phase = Phase::Serving;
                self.batch.error = None;
            }
            // After an error in the extended protocol, the server skips even a Query.
            if matches!(tag, QUERY | FUNCTION_CALL) && self.servers.pipeline.needs_sync() {
                ignore_skip(self.settle().await)?;
            }
            let is_skipped = self.batch.error.is_some() && tag != SYNC;
            if is_skipped {
                continue;
            }
            match self.handle(tag, &body).await {
                Err(Stop::Refuse(error)) => ignore_skip(Box::pin(self.refuse(error)).await)?,
                handled => ignore_skip(handled)?,
            }
            if ends_with_ready(tag) {
                return self.end_batch().await;
            }
        }
    }

    async fn handle(&mut self, tag: u8, body: &[u8]) -> Step {
        self.client.check_length()?;
        let (first, rest) = string(body);
        match (tag, first) {
            (QUERY, _) => self.query(body).await,
            (PARSE, name) => self.parse(significant(name), rest).await,
            (BIND, portal) => self.bind(significant(portal), body).await,
            (EXECUTE, portal) => self.execute(significant(portal), body).await,
            (DESCRIBE, [b'S', name @ ..]) => self.describe_statement(significant(name), body).await,
            (DESCRIBE, [b'P', name @ ..]) => self.describe_portal(significant(name), body).await,
            (CLOSE, [kind @ (b'S' | b'P'), name @ ..]) => {
                self.close(*kind, significant(name), body);
                Ok(())
            }
            (FUNCTION_CALL, _) => self.call_function(body).await,
            (FLUSH, _) => {
                self.settle().await?;
                self.client.release_withheld();
                Ok(())
            }
            (SYNC, _) => Ok(()),
            _ => Err(crate::postgres::message::damaged(
                "it names neither a statement nor a portal",
            )
            .into()),
        }
    }

    /// Fails the client's message, and with it the local transaction on its server.
    async fn refuse(&mut self, error: ErrorResponse) -> Step {
        self.settle().await?;
        self.client.release_withheld();
        match self.local.place {
            Some(place) => {
                self.switch(place).await?;
                let (owner, effect) = (Owner::Refusal(error), Effect::Names(NAME.into()));
                // Both texts are syntax errors, but a peer takes only the first for a failed write.
                let text = if self.batch.has_write {
                    REFUSED
                } else {
                    b"SELECT accede proxy refused a statement"
                };
                self.servers
                    .send_parse((NAME, Parsed::Unknown), (text, NONE), owner, effect);
            }
            None => self.report(&error),
        }
        self.settle().await
    }

    /// Ends a batch, and with it a local transaction outside a block.
    pub(super) async fn end_batch(&mut self) -> Step {
        if self.servers.turn.is_some() {
            ignore_skip(self.end_batch_on_held().await)?;
        } else {
            if let Some(error) = self
                .local
                .lost
                .clone()
                .filter(|_| self.local.status == Status::Idle)
            {
                self.report(&error);
            }
            self.end_wrapped().await?;
            ignore_skip(self.sync().await)?;
            if self.local.place.is_none() {
                ignore_skip(self.leave_peer().await)?;
            }
            if self.may_have_new_level() {
                ignore_skip(Box::pin(self.read_default_level()).await)?;
            }
        }
        self.report_duplicate().await;
        // After an error, a held session may show the settings of the client before.
        if self.local.status != Status::Failed {
            self.report_parameters();
        }
        let status = match self.local.status {
            Status::Idle => {
                self.local = Local::default();
                self.statements.portals.clear();
                b"I"
            }
            Status::Open => b"T",
            Status::Failed => b"E",
        };
        self.local.turn = Turn::Uncontested;
        self.client.tell(backend::READY_FOR_QUERY, status);
        self.batch = Batch::default();
        self.servers.pipeline.reset();
        Ok(())
    }

    /// Opens a transaction block for the rest of the batch, on the client's own session.
    pub(super) fn wrap(&mut self) {
        self.servers.send_own("BEGIN");
        self.local.is_wrapped = true;
    }

    /// Ends the block that the proxy has opened for a batch. After an error, COMMIT rolls back.
    async fn end_wrapped(&mut self) -> Step {
        if self.local.is_wrapped {
            ignore_skip(self.sync().await)?;
        }
        if std::mem::take(&mut self.local.is_wrapped) {
            self.servers.send_own("COMMIT");
        }
        Ok(())
    }

    async fn query(&mut self, body: &[u8]) -> Step {
        let text = Bytes::copy_from_slice(string(body).0);
        let parts = self.split(&text);
        self.statements.forget_unnamed();
        let is_scope = |part: &Part| matches!(part.like.kind, Kind::SetScope(_));
        if parts.len() > 1 && parts.iter().any(is_scope) {
            let message =
                "SET accede.xid cannot share a text with other statements; send it on its own";
            return Err(ErrorResponse::new(codes::FEATURE_NOT_SUPPORTED, message).into());
        }
        let count = parts.len();
        if self.is_plain() && parts.iter().all(|part| self.is_only_relayed(&part.like)) {
            match (self.search_before_relay(&parts, &text).await?, &parts[..]) {
                (true, _) => return self.relay_query(body, parts).await,
                (false, [only]) => return self.run_as_query(&only.like, true).await,
                (false, _) => {}
            }
        }
        // PostgreSQL gives the statements of a Query a transaction block, which LOCK and DECLARE need.
        let has_control = parts.iter().any(|part| part.like.kind.is_control());
        if count > 1
            && !has_control
            && self.is_plain()
            && self.local.status == Status::Idle
            && !self.local.is_wrapped
        {
            self.enter(false).await?;
            self.wrap();
        }
        for (number, part) in (1..).zip(parts) {
            let sql = part.into_sql(&text);
            if sql.kind == Kind::ShowState {
                self.describe_control(&sql);
            }
            if sql.kind == Kind::Empty && self.local.status == Status::Failed {
                // A server accepts this ping, but only as a Query.
                self.reply(backend::EMPTY_QUERY_RESPONSE, &[], Effect::None);
            } else if sql.kind.is_control() {
                self.control(&sql).await?;
            } else {
                self.begin_search(&sql, Bound::text(&sql.text), number == count)
                    .await?;
                self.run_as_query(&sql, number == count).await?;
            }
            if self.servers.pipeline.unanswered.len() >= limits::MAX_UNANSWERED {
                self.settle().await?;
            }
        }
        Ok(())
    }

    /// Sends a Query to the client's own session as it is.
    async fn relay_query(&mut self, body: &[u8], parts: Vec<Part>) -> Step {
        self.enter(false).await?;
        let mut statements = VecDeque::with_capacity(parts.len());
        for alike in parts.chunk_by(|one, next| Arc::ptr_eq(&one.like, &next.like)) {
            let sql = self.with_calls(&alike[0].like);
            self.admit(Arc::clone(&sql), NO_PARAMETERS)?;
            statements.extend(std::iter::repeat_n(sql, alike.len()));
        }
        drop(parts);
        self.servers.own.statements.remove(&b""[..]);
        self.servers
            .send(QUERY, &[body], Owner::Client, Effect::Runs(statements));
        self.settle().await
    }

    /// Whether a statement of plain traffic needs nothing from the proxy.
    fn is_only_relayed(&self, sql: &Sql) -> bool {
        !self.must_not_change_rows(sql)
            && self.waiting_query(sql).is_none()
            && !sql.kind.names_statement()
            && !matches!(
                sql.kind,
                Kind::SetScope(_) | Kind::SetReads { .. } | Kind::ShowState | Kind::Invalid(_)
            )
    }

    /// Runs one statement of a Query in the extended protocol. There the server accepts only one
    /// statement, so no COMMIT can hide in it, however the server reads the text.
    async fn run_as_query(&mut self, sql: &Arc<Sql>, is_last: bool) -> Step {
        if self.simple_read(sql).is_some() && Box::pin(self.answer_query(sql, is_last)).await? {
            return Ok(());
        }
        self.send_as_query(sql, Owner::Columns, is_last).await?;
        if self.batch.search.looked_up.is_some() && Box::pin(self.must_look_again(sql)).await? {
            Box::pin(self.send_as_query(sql, Owner::Proxy, is_last)).await?;
        }
        Ok(())
    }

    /// The owner of `columns` gets their description.
    async fn send_as_query(&mut self, sql: &Arc<Sql>, columns: Owner, is_last: bool) -> Step {
        let run = self
            .before_bind(sql, Source::Text, NO_PARAMETERS, true)
            .await?;
        self.servers.send_parse(
            (b"", Parsed::Unknown),
            (&sql.text, NONE),
            Owner::Proxy,
            Effect::None,
        );
        self.servers
            .send(BIND, &[b"\0\0", NO_PARAMETERS], Owner::Proxy, Effect::None);
        self.servers
            .send(DESCRIBE, &[b"P\0"], columns, Effect::None);
        // PostgreSQL sends the last tag of a Query only after its commit.
        self.run_portal(&run, &[b"\0", ALL_ROWS].concat(), is_last)
            .await
    }

    async fn parse(&mut self, name: &[u8], rest: &[u8]) -> Step {
        let (text, types) = string(rest);
        let copy = Bytes::copy_from_slice(text);
        let sql = match <[Part; 1]>::try_from(self.split(&copy)) {
            Ok([part]) => part.like,
            // The server refuses several statements.
            Err(_) => Arc::new(Sql {
                text: copy,
                ..Sql::default()
            }),
        };
        self.statements.check_new(name)?;
        self.batch.has_write |= sql.is_write();
        let prepared = Prepared::new(sql, Some(Bytes::copy_from_slice(types)));
        let is_control = prepared.sql.kind.is_control();
        if !is_control {
            self.enter(prepared.sql.access == Access::Read).await?;
            self.local.note_snapshot_of(&prepared.sql);
        }
        let before = self.statements.replace(name, Some(Arc::clone(&prepared)));
        let effect = Effect::Replaces(name.into(), before);
        if is_control {
            self.reply(backend::PARSE_COMPLETE, &[], effect);
        } else {
            let parsed = Parsed::Client(prepared);
            self.servers
                .send_parse((name, parsed), (text, types), Owner::Client, effect);
        }
        Ok(())
    }

    async fn bind(&mut self, portal: &[u8], body: &[u8]) -> Step {
        let (name, parameters) = string(string(body).1);
        let sql = self.statements.sql_of(name);
        if sql.kind.is_control() {
            self.reply(backend::BIND_COMPLETE, &[], Effect::None);
            self.statements
                .portals
                .insert(portal.into(), Portal::Control(sql));
            return Ok(());
        }
        let prepared = self.statements.get(name).cloned();
        let source = match &prepared {
            None => Source::Text,
            Some(prepared) if name.is_empty() => Source::Unnamed(prepared),
            Some(prepared) => Source::Named(prepared),
        };
        let execution = Execution::peek(&self.client.pipe.input).filter(|_| portal.is_empty());
        let ends_batch = execution.is_some_and(|it| it.ends_batch);
        self.begin_search(&sql, Bound::of(&sql, source, parameters), ends_batch)
            .await?;
        if prepared.is_some()
            && portal.is_empty()
            && self.simple_read(&sql).is_some()
            && Box::pin(self.answer_bind(&sql, source, parameters)).await?
        {
            return Ok(());
        }
        let run = self
            .before_bind(&sql, source, parameters, portal.is_empty())
            .await?;
        self.servers.ensure_prepared(name, &self.statements);
        self.servers
            .send(BIND, &[body], Owner::Client, Effect::None);
        let looks_up = self.batch.search.looked_up.is_some() && !self.servers.is_peer();
        let lookup = execution.filter(|_| looks_up).map(|it| (run.clone(), it));
        self.statements
            .portals
            .insert(portal.into(), Portal::Work(run, prepared.clone()));
        match lookup {
            Some(lookup) => Box::pin(self.execute_lookup((&sql, source), body, lookup)).await,
            None => Ok(()),
        }
    }

    /// Goes to the server that has a portal, or that would have a cursor with its name.
    async fn find_portal(&mut self, name: &[u8]) -> Step<Option<Portal>> {
        let portal = self.statements.portals.get(name).cloned();
        match portal {
            Some(Portal::Control(_)) => {}
            Some(Portal::Work(..)) if self.batch.is_aside && name.is_empty() => {}
            _ => self.enter(false).await?,
        }
        Ok(portal)
    }

    async fn execute(&mut self, name: &[u8], body: &[u8]) -> Step {
        match self.find_portal(name).await? {
            Some(Portal::Control(sql)) => self.control(&sql).await,
            Some(Portal::Work(run, _)) => self.run_portal(&run, body, false).await,
            None => self.run_portal(&Run::default(), body, false).await,
        }
    }

    pub(super) async fn describe_portal(&mut self, name: &[u8], body: &[u8]) -> Step {
        match self.find_portal(name).await? {
            Some(Portal::Control(sql)) => self.describe_control(&sql),
            Some(Portal::Work(_, Some(prepared))) => self.servers.send(
                DESCRIBE,
                &[body],
                Owner::Client,
                Effect::Describes(prepared),
            ),
            _ => self
                .servers
                .send(DESCRIBE, &[body], Owner::Client, Effect::None),
        }
        Ok(())
    }

    async fn describe_statement(&mut self, name: &[u8], body: &[u8]) -> Step {
        let sql = self.statements.sql_of(name);
        if sql.kind.is_control() {
            self.reply(backend::PARAMETER_DESCRIPTION, NONE, Effect::None);
            self.describe_control(&sql);
        } else {
            self.enter(sql.access == Access::Read).await?;
            self.servers.ensure_prepared(name, &self.statements);
            let effect = self
                .statements
                .get(name)
                .cloned()
                .map_or(Effect::None, Effect::Describes);
            self.servers.send(DESCRIBE, &[body], Owner::Client, effect);
        }
        Ok(())
    }

    fn close(&mut self, kind: u8, name: &[u8], body: &[u8]) {
        if kind == b'S' {
            let before = self.forget_statement(name);
            self.servers.send_close(name, &Owner::Proxy);
            return self.reply(
                backend::CLOSE_COMPLETE,
                &[],
                Effect::Replaces(name.into(), before),
            );
        }
        self.statements.portals.remove(name);
        self.servers
            .send(CLOSE, &[body], Owner::Client, Effect::None);
    }

    /// Removes one of the client's prepared statements, and returns it.
    pub(super) fn forget_statement(&mut self, name: &[u8]) -> Option<Arc<Prepared>> {
        if self.servers.own.statements.contains_key(name) && self.servers.current != Place::Own {
            self.own.closed.push(name.into());
        }
        self.statements.replace(name, None)
    }

    /// Relays a fast-path call, with which drivers read and write large objects.
    async fn call_function(&mut self, body: &[u8]) -> Step {
        if self.scope.is_guarded() {
            return Err(large_objects().into());
        }
        self.enter(false).await?;
        debug_assert_eq!(self.servers.current, Place::Own);
        self.local.access = self.local.access.max(Access::Call);
        self.servers
            .send(FUNCTION_CALL, &[body], Owner::Client, Effect::None);
        self.settle().await
    }
}

/// Continues after an error that the client has been told of.
pub(super) fn ignore_skip(step: Step) -> Step {
    match step {
        Err(Stop::Skip) => Ok(()),
        step => step,
    }
}
