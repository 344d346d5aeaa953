//! Sends messages to the current server, and keeps track of its prepared statements.

use std::sync::Arc;

use super::{
    Place, Servers, Statements,
    pipeline::{Effect, Owner, Sent},
    reads::Source,
};
use crate::{
    limits::{MAX_COMMANDS, MAX_VARIANTS},
    postgres::{
        doubt::NONE,
        held::{
            Host,
            server::{Name, Parsed, hashed_name},
        },
        message::{self, frontend::*},
        names::significant,
    },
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

impl<H: Host> Servers<H> {
    pub(super) fn send(&mut self, tag: u8, parts: &[&[u8]], owner: Owner, effect: Effect) {
        message::write(&mut self.current().pipe.output, tag, parts);
        self.pipeline.push(Sent { tag, owner, effect });
    }

    /// Makes the server send the responses that it has buffered.
    pub(super) fn send_flush(&mut self) {
        if self.pipeline.start_flush() {
            message::write(&mut self.current().pipe.output, FLUSH, &[]);
        }
    }

    fn own_name(&self) -> &'static [u8] {
        match self.current {
            Place::Peer(_) => PEER_NAME,
            Place::Own | Place::Held(_) => NAME,
        }
    }

    /// Closes a prepared statement, if the server may have it.
    pub(super) fn send_close(&mut self, name: &[u8], owner: &Owner) {
        if self.current().statements.remove(name).is_some() {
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
            self.send_close(name, &owner.of_setup());
        }
        self.send(PARSE, &[name, b"\0", text, b"\0", types], owner, effect);
        self.current().statements.insert(name.into(), parsed);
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
        self.bind_statement(text, NO_PARAMETERS, recurs, owner.of_setup());
        self.send(EXECUTE, &[self.own_name(), b"\0", ALL_ROWS], owner, effect);
    }

    /// Like [`send_command`](Self::send_command), for a statement with parameters.
    pub(super) fn send_call(&mut self, text: &str, values: &[String]) {
        let parameters = message::text_parameters(values);
        self.bind_statement(text.as_bytes(), &parameters, self.is_held(), Owner::Proxy);
        let execute = [self.own_name(), b"\0", ALL_ROWS];
        self.send(EXECUTE, &execute, Owner::Proxy, Effect::None);
    }

    /// Makes the proxy's portal from a statement, and from the end of a Bind message.
    fn bind_statement(&mut self, text: &[u8], parameters: &[u8], recurs: bool, setup: Owner) {
        let portal = self.own_name();
        let hashed = hashed_name(text);
        let statements = &self.current().statements;
        let is_command = |parsed: &&Parsed| matches!(parsed, Parsed::Command);
        let is_prepared = recurs && statements.get(&hashed).filter(is_command).is_some();
        let has_room = || statements.values().filter(is_command).count() < MAX_COMMANDS;
        let (name, parsed) = if is_prepared || recurs && has_room() {
            (&*hashed, Parsed::Command)
        } else {
            (portal, Parsed::Unknown)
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
            &[portal, b"\0", name, b"\0", parameters],
            setup,
            Effect::None,
        );
    }

    /// Runs a statement of the proxy once.
    pub(super) fn send_own(&mut self, text: impl AsRef<[u8]>) {
        self.send_statement(text.as_ref(), false, Owner::Proxy, Effect::None);
    }

    /// Runs a statement that the proxy will send again. Only a held session keeps it prepared,
    /// because the client's own session may lose prepared statements unnoticed.
    pub(super) fn send_command(&mut self, text: &str, effect: Effect) {
        let recurs = self.is_held();
        self.send_statement(text.as_bytes(), recurs, Owner::Proxy, effect);
    }

    /// Makes a prepared statement's name mean on the current server what it means to the client.
    pub(super) fn ensure_prepared(&mut self, name: &[u8], statements: &Statements) {
        let name = significant(name);
        let Some(wanted) = statements.get(name) else {
            return self.send_close(name, &Owner::Proxy);
        };
        let found = self.current().statements.get(name);
        if matches!(found, Some(Parsed::Client(found)) if Arc::ptr_eq(found, wanted)) {
            return;
        }
        let parsed = Parsed::Client(Arc::clone(wanted));
        let effect = Effect::Names(name.into());
        let text = &wanted.sql.text;
        if let Some(types) = &wanted.types {
            self.send_parse((name, parsed), (text, types), Owner::Proxy, effect);
            if wanted.columns.get().is_some() {
                let effect = Effect::Describes(Arc::clone(wanted));
                self.send(DESCRIBE, &[b"S", name, b"\0"], Owner::Proxy, effect);
            }
        } else {
            self.send_close(name, &Owner::Proxy);
            self.send_statement(text, false, Owner::Proxy, effect);
            self.current().statements.insert(name.into(), parsed);
        }
    }

    /// Whether the server has kept this variant of a client's statement.
    pub(super) fn has_variant(&mut self, source: Source<'_>, text: &[u8]) -> bool {
        let found = self.current().statements.get(&variant_name(source, text));
        matches!(found, Some(Parsed::Variant(_)))
    }

    /// Prepares a text that has the parameters of a client's statement, and returns its name. It
    /// stays prepared if the client's statement does.
    pub(super) fn prepare_variant(
        &mut self,
        source: Source<'_>,
        text: &[u8],
        owner: Owner,
    ) -> Name {
        let name = variant_name(source, text);
        let parsed = match source {
            Source::Named(_) if self.has_variant(source, text) => return name,
            Source::Named(prepared) => {
                self.limit_variants();
                Parsed::Variant(Arc::clone(prepared))
            }
            Source::Text | Source::Unnamed(_) => Parsed::Unknown,
        };
        let types = source
            .prepared()
            .and_then(|prepared| prepared.types.as_deref());
        let effect = Effect::Names(name.clone());
        self.send_parse(
            (&name, parsed),
            (text, types.unwrap_or(NONE)),
            owner,
            effect,
        );
        name
    }

    /// Closes all variants once there are many. They outlive the clients' statements.
    fn limit_variants(&mut self) {
        let names = self.current().names(|name, parsed| match parsed {
            Parsed::Variant(_) => true,
            Parsed::Unknown => name.starts_with(b"accede "),
            Parsed::Client(_) | Parsed::Command => false,
        });
        if names.len() >= MAX_VARIANTS {
            for name in names {
                self.send_close(&name, &Owner::Proxy);
            }
        }
    }

    /// Closes the prepared statements of other clients, and those that this one has closed.
    pub(super) fn close_foreign_statements(&mut self, own: &Statements) {
        let foreign = self.current().names(|name, parsed| match parsed {
            Parsed::Client(found) => !own.get(name).is_some_and(|own| Arc::ptr_eq(own, found)),
            Parsed::Command | Parsed::Variant(_) => false,
            Parsed::Unknown => name != NAME,
        });
        for name in foreign {
            self.send_close(&name, &Owner::Proxy);
        }
    }
}

fn variant_name(source: Source<'_>, text: &[u8]) -> Name {
    match source {
        Source::Named(prepared) => hashed_name((Arc::as_ptr(prepared), text)),
        Source::Text | Source::Unnamed(_) => NAME.into(),
    }
}
