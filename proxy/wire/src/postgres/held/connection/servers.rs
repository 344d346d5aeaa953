//! The servers of one connection, of which one is current. [`send`](super::send) writes to it.

use accede_proto::Xid;

use super::pipeline::Pipeline;
use crate::postgres::held::{Branch, Host, Isolation, Server};

/// One of a connection's servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Own,
    Held(Xid),
    Peer(Xid),
}

impl Place {
    pub(super) fn xid(self) -> Option<Xid> {
        match self {
            Self::Own => None,
            Self::Held(xid) | Self::Peer(xid) => Some(xid),
        }
    }
}

pub(super) struct Servers<H: Host> {
    /// The server that gets the next message. Only this one can owe responses.
    pub(super) current: Place,
    pub(super) own: Server<H::Link>,
    /// Present exactly while the local transaction is open on a held session.
    pub(super) turn: Option<H::Turn>,
    pub(super) peer: Option<(Xid, Box<Server<H::Link>>)>,
    pub(super) pipeline: Pipeline,
}

impl<H: Host> Servers<H> {
    pub(super) fn new(own: Server<H::Link>) -> Self {
        Self {
            current: Place::Own,
            own,
            turn: None,
            peer: None,
            pipeline: Pipeline::default(),
        }
    }

    pub(super) fn current(&mut self) -> &mut Server<H::Link> {
        match (self.current, &mut self.turn, &mut self.peer) {
            (Place::Own, ..) => &mut self.own,
            (Place::Held(_), Some(turn), _) => &mut turn.server,
            (Place::Peer(_), _, Some((_, peer))) => peer,
            _ => unreachable!("a server stops being the current one before it is given up"),
        }
    }

    /// The held session, if it is the current server.
    pub(super) fn branch(&mut self) -> Option<&mut Branch<H::Link>> {
        let is_held = matches!(self.current, Place::Held(_));
        self.turn.as_deref_mut().filter(|_| is_held)
    }

    pub(super) fn is_held(&self) -> bool {
        matches!(self.current, Place::Held(_)) && self.turn.is_some()
    }

    pub(super) fn is_peer(&self) -> bool {
        matches!(self.current, Place::Peer(_))
    }

    /// The isolation level of the held session's transaction, if that is the current server.
    pub(super) fn held_level(&mut self) -> Option<Isolation> {
        self.branch()?.level()
    }
}
