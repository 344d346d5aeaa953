//! Reads and writes both sockets of a session concurrently, so that neither side can block the other.

use std::{
    future::poll_fn,
    task::{Context, Poll, ready},
};

use accede_proxy_wire::{Rules, Session};

use crate::{postgres::pipe::Pipe, stream::Stream};

pub(super) struct Pipes<'a> {
    client: Pipe<&'a mut Stream>,
    server: Pipe<&'a mut Stream>,
}

impl<'a> Pipes<'a> {
    pub(super) fn new(client: &'a mut Stream, server: &'a mut Stream) -> Self {
        Self {
            client: Pipe::new(client),
            server: Pipe::new(server),
        }
    }

    pub(super) fn is_client_gone(&self) -> bool {
        self.client.is_gone
    }

    pub(super) fn is_server_gone(&self) -> bool {
        self.server.is_gone
    }

    /// Writes output until there is new input or one side has disconnected.
    pub(super) async fn exchange(&mut self, session: &mut Session<impl Rules>) {
        poll_fn(|context| {
            let _ = self.poll_write(context, session);
            let (wants_client, wants_server) = (session.wants_client(), session.wants_server());
            let io = &mut session.io;
            let from_server = wants_server && self.server.read(context, &mut io.from_server);
            let from_client = wants_client && self.client.read(context, &mut io.from_client);
            if from_server || from_client {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Writes the remaining output.
    pub(super) async fn drain(&mut self, session: &mut Session<impl Rules>) {
        poll_fn(|context| self.poll_write(context, session)).await;
    }

    fn poll_write<R>(&mut self, context: &mut Context<'_>, session: &mut Session<R>) -> Poll<()> {
        let to_server = self.server.poll_write(context, &mut session.io.to_server);
        ready!(self.client.poll_write(context, &mut session.io.to_client));
        to_server
    }
}
