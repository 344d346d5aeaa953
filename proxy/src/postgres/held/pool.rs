//! The sessions that the proxy opens to hold transactions, and the limit on their number.

use std::time::{Duration, Instant};

use accede_proxy_wire::{
    ErrorResponse,
    postgres::{codes, held::Server, startup},
};
use accede_rm_agent::proxied::held::Retirement;
use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};

use super::link::{self, Link, Method};
use crate::{
    HeldConfig, clock,
    limits::{CONNECT_TIMEOUT, SESSION_LIFETIME},
    sqlstate::server_lost,
    upstream::Upstream,
};

const KEPT_PARAMETERS: &str = "SELECT \
    (extract(epoch FROM current_setting('lock_timeout')::interval) * 1000)::bigint, \
    current_setting('accede.held', true)";

const DROPPED_PARAMETERS: &str = "a pooler has dropped the settings of a held session, so \
    --lock-wait would not apply; point the proxy's URL at the database itself";

pub(super) struct Pool {
    max_sessions: usize,
    lock_wait: Duration,
    pub(super) retirement: Retirement,
    usage: watch::Sender<Usage>,
    /// Each with the time of its last use.
    idle: Mutex<Vec<(Session, Instant)>>,
    /// The role's default settings at the latest login of a client, and when they were first seen.
    defaults: Mutex<Option<(String, Instant)>>,
    /// How the database has last asked for the proxy's password.
    method: Mutex<Option<Method>>,
}

#[derive(Default)]
struct Usage {
    held: usize,
    /// The waiting global transactions, first those that hold a session in another database.
    waiting: [std::collections::BTreeSet<u64>; 2],
    last_ticket: u64,
}

pub(super) struct Session {
    pub(super) server: Server<Link>,
    pub(super) opened: Instant,
}

/// A place in the queue for a session, and then the right to hold one.
pub(super) struct Permit<'a> {
    usage: &'a watch::Sender<Usage>,
    /// The queue and the ticket, until the permit is granted.
    waiting: Option<(usize, u64)>,
}

impl Pool {
    pub(super) fn new(config: &HeldConfig, retirement: Retirement) -> Self {
        Self {
            max_sessions: config.max_sessions,
            lock_wait: config.lock_wait,
            usage: watch::Sender::default(),
            retirement,
            idle: Mutex::default(),
            defaults: Mutex::default(),
            method: Mutex::default(),
        }
    }

    pub(super) fn usage(&self) -> (usize, usize) {
        let usage = self.usage.borrow();
        (
            usage.held,
            usage.waiting.iter().map(|queue| queue.len()).sum(),
        )
    }

    pub(super) fn method(&self) -> Option<Method> {
        *self.method.lock()
    }

    /// A session keeps the defaults of its login, so older ones must not serve a client that has others.
    pub(super) fn note_defaults(&self, defaults: &str) {
        let mut known = self.defaults.lock();
        if known.as_ref().is_none_or(|(known, _)| known != defaults) {
            *known = Some((defaults.to_owned(), clock::now()));
        }
    }

    /// Waits for the right to hold a session. A transaction that `holds_elsewhere` goes first,
    /// because it keeps locks and a session in another database for as long as it waits.
    pub(super) async fn permit(&self, holds_elsewhere: bool) -> Permit<'_> {
        let (queue, mut ticket) = (usize::from(!holds_elsewhere), 0);
        self.usage.send_if_modified(|usage| {
            usage.last_ticket += 1;
            ticket = usage.last_ticket;
            usage.waiting[queue].insert(ticket);
            false
        });
        let mut permit = Permit {
            usage: &self.usage,
            waiting: Some((queue, ticket)),
        };
        let grant = |usage: &mut Usage| {
            let is_next = usage.held < self.max_sessions
                && usage.waiting.iter().flatten().next() == Some(&ticket);
            usage.held += usize::from(is_next);
            is_next && usage.waiting[queue].remove(&ticket)
        };
        let mut changes = self.usage.subscribe();
        while !self.usage.send_if_modified(grant) {
            // This fails only without a sender, and the pool is one.
            let _ = changes.changed().await;
        }
        permit.waiting = None;
        permit
    }

    /// Takes an idle session or opens one.
    pub(super) async fn take(
        &self,
        upstream: &Upstream,
        client: u64,
    ) -> Result<Session, ErrorResponse> {
        if let Some((mut session, used)) = self.take_idle(client) {
            if link::responds(&mut session.server, used).await {
                return Ok(session);
            }
            // The server has probably moved, so the others are dead too.
            self.close_idle();
        }
        let opened = clock::now();
        Ok(Session {
            server: self.open(upstream).await?,
            opened,
        })
    }

    /// The client's last session still has its prepared statements, so it is preferred.
    fn take_idle(&self, client: u64) -> Option<(Session, Instant)> {
        let defaults_seen = self.defaults.lock().as_ref().map(|(_, seen)| *seen);
        let (mut idle, now) = (self.idle.lock(), clock::now());
        idle.retain(|(session, _)| {
            now - session.opened < SESSION_LIFETIME
                && defaults_seen.is_none_or(|seen| seen <= session.opened)
                && !self.retirement.includes(session.opened)
        });
        loop {
            let newest = idle.len().checked_sub(1)?;
            let own = idle
                .iter()
                .rposition(|(session, _)| session.server.client == Some(client));
            let (mut session, used) = idle.remove(own.unwrap_or(newest));
            if link::is_alive(&mut session.server.pipe) {
                return Some((session, used));
            }
        }
    }

    /// Takes back a session that has been cleaned up.
    pub(super) fn give_back(&self, session: Session) {
        self.idle.lock().push((session, clock::now()));
    }

    pub(super) fn close_idle(&self) {
        self.idle.lock().clear();
    }

    pub(super) async fn open(&self, upstream: &Upstream) -> Result<Server<Link>, ErrorResponse> {
        let lock_wait = self.lock_wait.as_millis().to_string();
        // These are startup parameters, so that RESET ALL keeps them.
        let packet = startup::login_packet(&[
            ("user", upstream.user()),
            ("database", upstream.database()),
            ("lock_timeout", &lock_wait),
            ("accede.xid", ""),
            ("accede.held", "on"),
        ]);
        let login = async {
            let (mut server, method) =
                link::log_in(upstream.connect().await?, &packet, upstream, None).await?;
            let kept = link::ask(&mut server, KEPT_PARAMETERS).await?.concat();
            if kept != [lock_wait.as_str(), "on"] {
                return Err(ErrorResponse::fatal(
                    codes::CONNECTION_FAILURE,
                    DROPPED_PARAMETERS,
                ));
            }
            Ok((server, method))
        };
        let (server, method) = timeout(CONNECT_TIMEOUT, login)
            .await
            .map_err(|_| server_lost())??;
        *self.method.lock() = Some(method);
        Ok(server)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.usage.send_modify(|usage| match self.waiting {
            Some((queue, ticket)) => drop(usage.waiting[queue].remove(&ticket)),
            None => usage.held -= 1,
        });
    }
}
