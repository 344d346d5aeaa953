//! Waits for the client and for the current server.

use bytes::BytesMut;

use super::{
    Connection, Place, Step, Stop,
    batch::Phase,
    local::{Status, Turn},
    pipeline::{Effect, Owner},
};
use crate::{
    ErrorResponse, limits,
    postgres::{
        codes,
        held::{Event, Host, Wait},
        message::{self, frontend},
    },
};

impl<H: Host> Connection<'_, H> {
    /// Does I/O until something happens. `awaits_client` means that the connection needs the
    /// client's next message, however long that is.
    pub(super) async fn exchange(&mut self, awaits_client: bool) -> Step {
        self.note_snapshot();
        let is_held = self.servers.is_held();
        let is_busy = !self.servers.pipeline.unanswered.is_empty();
        let local = &self.local;
        let server = &mut self.servers.current().pipe;
        let is_short = |buffer: &BytesMut| buffer.len() < limits::BUFFERED_BYTES;
        let is_between_batches = awaits_client && self.batch.phase == Phase::Idle;
        let wait = Wait {
            // The limit for the client's output is higher, because a client may write all its
            // requests before it reads.
            reads_client: is_short(&server.output)
                && self.client.pipe.output.len() < 4 * limits::BUFFERED_BYTES
                && (awaits_client || is_short(&self.client.pipe.input)),
            reads_server: is_short(&self.client.pipe.output),
            is_held,
            is_busy,
            may_yield: is_between_batches
                && is_held
                && local.status == Status::Open
                && local.turn == Turn::Uncontested,
            has_locks: !local.locks.taken.is_empty(),
            is_idle: is_between_batches
                && local.status == Status::Idle
                && self.client.pipe.input.is_empty(),
        };
        match self
            .host
            .exchange(&mut self.client.pipe, server, wait)
            .await
        {
            Event::Io => {}
            Event::Wanted => self.local.turn = Turn::Wanted,
            Event::LockTimeout => self.batch.has_lock_timeout = true,
            Event::RolledBack(error) => self.lose(&error, false),
            Event::Stopping => {
                return Err(
                    ErrorResponse::fatal(codes::ADMIN_SHUTDOWN, "the proxy is stopping").into(),
                );
            }
        }
        Ok(())
    }

    /// Handles the messages that the current server has sent.
    pub(super) fn receive(&mut self) -> Step {
        loop {
            if let Some(reply) = self.servers.pipeline.take_reply() {
                self.client.tell_all(&reply);
                continue;
            }
            let server = &mut self.servers.current().pipe;
            match message::take(&mut server.input)? {
                Some((tag, body)) => self.handle_response(tag, body)?,
                None if server.is_gone => self.server_is_gone(None)?,
                None => return Ok(()),
            }
        }
    }

    pub(super) fn server_is_gone(&mut self, error: Option<ErrorResponse>) -> Step {
        let why = error
            .as_ref()
            .map_or("its connection was closed", ErrorResponse::message);
        match self.servers.current {
            Place::Own => Err(Stop::Close(error)),
            Place::Held(_) => {
                let message = format!(
                    "the held session is lost, so the global transaction rolls back: {why}"
                );
                self.lose(
                    &ErrorResponse::new(codes::TRANSACTION_ROLLBACK, &message),
                    false,
                );
                Ok(())
            }
            // A local commit may have been under way, so only a lost connection tells the truth.
            Place::Peer(_) => {
                let message = format!(
                    "the proxy that holds this global transaction's session is lost: {why}"
                );
                Err(ErrorResponse::fatal(codes::CONNECTION_FAILURE, &message).into())
            }
        }
    }

    /// Waits until the server has answered everything, or expects the data of a COPY.
    pub(super) async fn drain(&mut self) -> Step {
        self.servers.send_flush();
        loop {
            self.receive()?;
            if self.servers.pipeline.unanswered.is_empty() || self.servers.pipeline.is_copying {
                return Ok(());
            }
            self.exchange(false).await?;
        }
    }

    /// Like [`drain`](Self::drain), but relays a COPY to its end, and fails if the batch has.
    pub(super) async fn settle(&mut self) -> Step {
        self.drain().await?;
        while self.servers.pipeline.is_copying {
            self.relay_copy().await?;
            self.drain().await?;
        }
        self.batch
            .error
            .as_ref()
            .map_or(Ok(()), |_| Err(Stop::Skip))
    }

    /// Ends what the current server has got with a Sync, and settles it.
    pub(super) async fn sync(&mut self) -> Step {
        if self.servers.pipeline.needs_sync() {
            self.servers
                .send(frontend::SYNC, &[], Owner::Proxy, Effect::None);
        }
        self.settle().await
    }

    /// Returns the client's next message, or `None` if something else has happened first.
    pub(super) async fn poll_client(&mut self) -> Step<Option<(u8, BytesMut)>> {
        if let Some(tag) = self.client.skip_long_statement(self.scope.is_guarded())? {
            return Ok(Some((tag, BytesMut::new())));
        }
        let is_behind = self.servers.pipeline.unanswered.len() >= limits::MAX_UNANSWERED;
        if is_behind {
            self.servers.send_flush();
        } else if let Some(message) = message::take(&mut self.client.pipe.input)? {
            return Ok(Some(message));
        } else if self.client.pipe.is_gone {
            return Err(Stop::Close(None));
        }
        let phase = self.batch.phase;
        self.batch.phase = phase.waiting();
        let exchanged = self.exchange(!is_behind).await;
        let received = self.receive();
        self.batch.phase = phase;
        exchanged.and(received)?;
        Ok(None)
    }

    async fn relay_copy(&mut self) -> Step {
        while self.servers.pipeline.is_copying {
            match self.poll_client().await? {
                // During a COPY the server ignores a Sync, and the client sends another afterwards.
                None | Some((frontend::SYNC | frontend::FLUSH, _)) => {}
                Some((
                    tag @ (frontend::COPY_DATA | frontend::COPY_DONE | frontend::COPY_FAIL),
                    body,
                )) => {
                    message::write(&mut self.servers.current().pipe.output, tag, &[&body]);
                    self.servers.pipeline.note_copy(tag);
                }
                Some((frontend::TERMINATE, _)) => return Err(Stop::Close(None)),
                Some(_) => {
                    return Err(message::damaged(
                        "the client sent a statement during COPY FROM STDIN",
                    )
                    .into());
                }
            }
        }
        Ok(())
    }
}
