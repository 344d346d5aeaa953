//! Sends messages to the current server, and records what their responses will mean.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hasher as _},
    sync::Arc,
};

use bytes::BytesMut;

use super::{Connection, Place, batch::Pipeline};
use crate::{
    ErrorResponse,
    doubt::NONE,
    held::{
        Host, Sql,
        server::{Name, Parsed, Prepared},
    },
    limits::MAX_COMMANDS,
    message::{self, backend, frontend::*},
    names::significant,
    queue::ends_with_ready,
};

/// The name of the proxy's portal, and of its statements that do not recur. The client may still
/// need the unnamed ones.
pub(super) const NAME: &[u8] = b"accede";

/// The same towards a peer, which uses [`NAME`] on the held session for itself.
pub(super) const PEER_NAME: &[u8] = b"accede peer";

/// The end of a Bind message without parameters, whose results are text.
pub(super) const NO_PARAMETERS: &[u8] = b"\0\0\0\0\0\0";

/// The end of an Execute message that asks for all rows.
pub(super) const ALL_ROWS: &[u8] = b"\0\0\0\0";

/// An unanswered message.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) tag: u8,
    pub(super) owner: Owner,
    pub(super) effect: Effect,
}

/// Who gets the response to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Client,
    /// The client, except that the command tag waits for the proxy's statements behind it.
    ClientLater,
    /// The client gets a RowDescription, as for a Query, but no NoData.
    Columns,
    /// The proxy. An error is reported as the error of the client's message.
    Proxy,
    /// The proxy. If the statement raises an error of its own making, the client gets this one.
    Refusal(ErrorResponse),
    /// The proxy. An error reaches the client only if its own statement would have met it too.
    Probe,
    /// Like `Probe`, for a read with evidence, whose result the client may get later.
    Evidence,
    /// Nobody. A Sync follows, so that an error affects nothing else.
    Nobody,
    /// No message was sent. The client gets these bytes after the responses ahead of them.
    Reply(BytesMut),
}

/// What the response to a message changes.
#[derive(Debug, Default)]
pub(super) enum Effect {
    #[default]
    None,
    /// The message changes what this name stands for on the server, unless it fails or is skipped.
    Names(Name),
    /// The client's message changes its prepared statement, which was this one before.
    Replaces(Name, Option<Arc<Prepared>>),
    /// The message describes this prepared statement.
    Describes(Arc<Prepared>),
    /// The message runs these statements, one for each command tag.
    Runs(VecDeque<Arc<Sql>>),
    /// The message opens a block for a local transaction that the client has begun earlier.
    Resumes,
    /// The row has the values of these settings, which a held session has set for the session.
    Settings(Vec<String>),
    /// The row says whether the transaction has written, and whether it holds advisory locks.
    Work,
    /// The message completes a postponed commit.
    Commits,
}

impl<H: Host> Connection<'_, H> {
    pub(super) fn send(&mut self, tag: u8, parts: &[&[u8]], owner: Owner, effect: Effect) {
        message::write(&mut self.servers.current().pipe.output, tag, parts);
        self.batch.pipeline = match ends_with_ready(tag) {
            true => Pipeline::Synced,
            false => Pipeline::Buffering,
        };
        self.batch.is_work_known = false;
        self.batch.unanswered.push_back(Sent { tag, owner, effect });
    }

    /// Makes the server send the responses that it has buffered.
    pub(super) fn send_flush(&mut self) {
        if self.batch.pipeline == Pipeline::Buffering {
            self.batch.pipeline = Pipeline::Flushed;
            message::write(&mut self.servers.current().pipe.output, FLUSH, &[]);
        }
    }

    /// Answers the client in place of the server.
    pub(super) fn reply(&mut self, tag: u8, body: &[u8], effect: Effect) {
        if self.batch.unanswered.is_empty() {
            return self.tell(tag, body);
        }
        let mut bytes = BytesMut::new();
        message::write(&mut bytes, tag, &[body]);
        let owner = Owner::Reply(bytes);
        self.batch.unanswered.push_back(Sent { tag, owner, effect });
    }

    /// Writes a message to the client, after any command tag that was withheld.
    pub(super) fn tell(&mut self, tag: u8, body: &[u8]) {
        self.release_withheld();
        message::write(&mut self.client.output, tag, &[body]);
    }

    pub(super) fn release_withheld(&mut self) {
        if let Some(body) = self.batch.withheld.take() {
            message::write(&mut self.client.output, backend::COMMAND_COMPLETE, &[&body]);
        }
    }

    fn own_name(&self) -> &'static [u8] {
        match self.servers.current {
            Place::Peer(_) => PEER_NAME,
            Place::Own | Place::Held(_) => NAME,
        }
    }

    /// Closes a prepared statement, if the server may have it.
    pub(super) fn send_close(&mut self, name: &[u8], owner: &Owner) {
        if self.servers.current().statements.remove(name).is_some() {
            self.send(
                CLOSE,
                &[b"S", name, b"\0"],
                owner.clone(),
                Effect::Names(name.into()),
            );
        }
    }

    /// Prepares a statement in place of any with this name. `types` lists its parameter types.
    pub(super) fn send_parse(
        &mut self,
        (name, parsed): (&[u8], Parsed),
        (text, types): (&[u8], &[u8]),
        owner: Owner,
        effect: Effect,
    ) {
        if !name.is_empty() {
            let closer = if owner == Owner::Nobody {
                Owner::Nobody
            } else {
                Owner::Proxy
            };
            self.send_close(name, &closer);
        }
        self.send(PARSE, &[name, b"\0", text, b"\0", types], owner, effect);
        self.servers
            .current()
            .statements
            .insert(name.into(), parsed);
    }

    /// Runs a statement of the proxy. If it `recurs`, it stays prepared. `owner` and `effect` apply
    /// to its result.
    pub(super) fn send_statement(
        &mut self,
        text: &[u8],
        recurs: bool,
        owner: Owner,
        effect: Effect,
    ) {
        let (portal, mut hasher) = (self.own_name(), DefaultHasher::new());
        hasher.write(text);
        let hashed = format!("accede {:x}", hasher.finish()).into_bytes();
        let statements = &self.servers.current().statements;
        let is_command = |parsed: &&Parsed| matches!(parsed, Parsed::Command);
        let is_prepared = recurs && statements.get(&*hashed).filter(is_command).is_some();
        let (name, parsed) = match is_prepared
            || recurs && statements.values().filter(is_command).count() < MAX_COMMANDS
        {
            true => (&*hashed, Parsed::Command),
            false => (portal, Parsed::Unknown),
        };
        let setup = if owner == Owner::Nobody {
            Owner::Nobody
        } else {
            Owner::Proxy
        };
        if !is_prepared {
            self.send_parse(
                (name, parsed),
                (text, NONE),
                setup.clone(),
                Effect::Names(name.into()),
            );
        }
        self.send(CLOSE, &[b"P", portal, b"\0"], setup.clone(), Effect::None);
        self.send(
            BIND,
            &[portal, b"\0", name, b"\0", NO_PARAMETERS],
            setup,
            Effect::None,
        );
        self.send(EXECUTE, &[portal, b"\0", ALL_ROWS], owner, effect);
    }

    /// Runs a statement of the proxy once.
    pub(super) fn send_own(&mut self, text: impl AsRef<[u8]>) {
        self.send_statement(text.as_ref(), false, Owner::Proxy, Effect::None);
    }

    /// Runs a statement that the proxy will send again. Only a held session keeps it prepared,
    /// because the client's own session may lose prepared statements unnoticed.
    pub(super) fn send_command(&mut self, text: &str, effect: Effect) {
        let recurs = self.servers.branch().is_some();
        self.send_statement(text.as_bytes(), recurs, Owner::Proxy, effect);
    }

    /// Makes a prepared statement's name mean on the current server what it means to the client.
    pub(super) fn ensure_prepared(&mut self, name: &[u8]) {
        let name = significant(name);
        let Some(wanted) = self.statements.get(name).cloned() else {
            return self.send_close(name, &Owner::Proxy);
        };
        let found = self.servers.current().statements.get(name);
        if matches!(found, Some(Parsed::Client(found)) if Arc::ptr_eq(found, &wanted)) {
            return;
        }
        let (parsed, effect) = (
            Parsed::Client(Arc::clone(&wanted)),
            Effect::Names(name.into()),
        );
        let text = &wanted.sql.text;
        if let Some(types) = &wanted.types {
            self.send_parse((name, parsed), (text, types), Owner::Proxy, effect);
            if wanted.columns.get().is_some() {
                let effect = Effect::Describes(Arc::clone(&wanted));
                self.send(DESCRIBE, &[b"S", name, b"\0"], Owner::Proxy, effect);
            }
        } else {
            self.send_close(name, &Owner::Proxy);
            self.send_statement(text, false, Owner::Proxy, effect);
            self.servers
                .current()
                .statements
                .insert(name.into(), parsed);
        }
    }

    /// Removes one of the client's prepared statements, and returns it.
    pub(super) fn forget_statement(&mut self, name: &[u8]) -> Option<Arc<Prepared>> {
        if self.servers.own.statements.contains_key(name) && self.servers.current != Place::Own {
            self.closed.push(name.into());
        }
        self.statements.remove(name)
    }
}
