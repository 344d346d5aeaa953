//! Stands between a client and its session, and announces statements before the session sees them.

use std::{io, sync::atomic::Ordering};

use accede_proxy_wire::{
    Scope,
    postgres::message::{self, backend, frontend, string},
};
use bytes::BytesMut;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream},
    sync::{SetOnce, mpsc},
    time::timeout,
};

use super::{Event, Notice, events, refusal};
use crate::{
    limits::{CLOSE_TIMEOUT, PIPE_BYTES},
    postgres::Shared,
    stream::Stream,
};

pub(super) struct Tap<'a> {
    pub(super) database: &'a str,
    pub(super) requires_xid: bool,
    pub(super) shared: &'a Shared,
    pub(super) notices: &'a mpsc::UnboundedSender<Notice>,
}

impl Tap<'_> {
    /// Passes messages both ways until the session ends.
    pub(super) async fn run(self, client: Stream, session: DuplexStream) {
        let (mut from_client, mut to_client) = tokio::io::split(client);
        let (mut from_session, mut to_session) = tokio::io::split(session);
        let (logged_in, mut refused) = (SetOnce::new(), None);
        let requests = async {
            let passed = self.pass_requests(&mut from_client, &mut to_session, &logged_in);
            refused = passed.await.ok().flatten();
            // The session takes this for the client's disconnect, and ends.
            let _ = to_session.shutdown().await;
            std::future::pending().await
        };
        tokio::select! {
            _ = self.pass_responses(&mut from_session, &mut to_client, &logged_in) => {}
            () = requests => {}
        }
        let mut last = BytesMut::new();
        if let Some(message) = refused {
            refusal(&message).write(&mut last);
        }
        // The client may have disconnected already.
        let _ = timeout(CLOSE_TIMEOUT, to_client.write_all(&last)).await;
    }

    async fn pass_responses(
        &self,
        session: &mut (impl AsyncRead + Unpin),
        client: &mut (impl AsyncWrite + Unpin),
        logged_in: &SetOnce<()>,
    ) -> io::Result<()> {
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        while !logged_in.initialized() {
            if session.read_buf(&mut input).await? == 0 {
                return Ok(());
            }
            while let Some((tag, body)) = message::take(&mut input).map_err(io::Error::other)? {
                if tag == backend::READY_FOR_QUERY && !logged_in.initialized() {
                    let requires_xid = self.requires_xid;
                    // A database that cannot be prepared still serves plain statements.
                    let _ = self
                        .tell(self.database, Event::LogsIn { requires_xid })
                        .await;
                    let _ = logged_in.set(());
                }
                message::write(&mut output, tag, &[&body]);
            }
            client.write_all_buf(&mut output).await?;
        }
        client.write_all(&input).await?;
        tokio::io::copy(session, client).await.map(drop)
    }

    /// Returns the reason if a statement was refused.
    async fn pass_requests(
        &self,
        client: &mut (impl AsyncRead + Unpin),
        session: &mut (impl AsyncWrite + Unpin),
        logged_in: &SetOnce<()>,
    ) -> io::Result<Option<String>> {
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        let mut is_joined = false;
        loop {
            input.reserve(PIPE_BYTES / 8);
            if client.read_buf(&mut input).await? == 0 {
                return Ok(None);
            }
            while let Some((tag, body)) = message::take(&mut input).map_err(io::Error::other)? {
                for (database, event) in self.events(tag, &body, &mut is_joined) {
                    session.write_all_buf(&mut output).await?;
                    // A client without the password must not cause any work in a database.
                    logged_in.wait().await;
                    if let Err(reason) = self.tell(&database, event).await {
                        return Ok(Some(reason));
                    }
                }
                message::write(&mut output, tag, &[&body]);
            }
            session.write_all_buf(&mut output).await?;
        }
    }

    fn events(&self, tag: u8, body: &[u8], is_joined: &mut bool) -> Vec<(String, Event)> {
        let sql = match tag {
            frontend::QUERY => string(body).0,
            frontend::PARSE => string(string(body).1).0,
            frontend::BIND => b"",
            _ => return Vec::new(),
        };
        let sql = String::from_utf8_lossy(sql);
        let mut events = events::events(&sql, self.database);
        let scope = events::scope(&sql);
        if let Some(scope) = scope {
            *is_joined = matches!(scope, Scope::Global(_) | Scope::Closed);
        }
        // The agent may have left since the client joined, for a DROP DATABASE that then failed.
        let is_attached = self.shared.is_attached.load(Ordering::Relaxed);
        if *is_joined && (scope.is_some() || !is_attached) {
            events.push((self.database.to_owned(), Event::Joins));
        }
        events
    }

    async fn tell(&self, database: &str, event: Event) -> Result<(), String> {
        Notice::send(self.notices, database, event).await
    }
}
