//! Gives a connection its I/O and its turns, in the [`World`].

use std::{
    future::poll_fn,
    ops::{Deref, DerefMut},
    sync::{Arc, LazyLock, Mutex, Weak},
    task::Poll,
    time::Instant,
};

use accede_proto::Xid;
use accede_proxy_wire::{
    ErrorResponse,
    loss::Loss,
    postgres::{
        codes,
        held::{
            Branch, Catalog, Claim, Ended, Entry, Event, Host, Part, Pipe, Server, Undecided, Wait,
        },
    },
};
use bytes::{Bytes, BytesMut};

use super::{
    sql,
    world::{Stage, World, lock},
};

#[allow(
    clippy::disallowed_methods,
    reason = "an Instant has no other source, and it stands still"
)]
static NOW: LazyLock<Instant> = LazyLock::new(Instant::now);

pub(super) enum Link {
    Client,
    Session(usize),
}

impl Link {
    fn session(&self) -> usize {
        match self {
            Self::Session(number) => *number,
            Self::Client => unreachable!("the client is not a server"),
        }
    }
}

pub(super) struct ModelHost<'a> {
    world: &'a Mutex<World>,
    client: usize,
    /// The XID of the last turn.
    xid: u64,
}

fn rolled_back() -> ErrorResponse {
    ErrorResponse::new(
        codes::TRANSACTION_ROLLBACK,
        "the global transaction has rolled back",
    )
}

/// Returns whether the pipe has news.
fn transfer(
    pipe: &mut Pipe<Link>,
    input: &mut BytesMut,
    output: &mut BytesMut,
    is_gone: bool,
) -> bool {
    if !pipe.output.is_empty() {
        input.extend_from_slice(&pipe.output.split());
    }
    let has_news = !output.is_empty() || pipe.is_gone != is_gone;
    if has_news {
        pipe.input.extend_from_slice(&output.split());
        pipe.is_gone = is_gone;
    }
    has_news
}

impl<'a> ModelHost<'a> {
    pub(super) fn new(world: &'a Mutex<World>, client: usize) -> Self {
        Self {
            world,
            client,
            xid: 1,
        }
    }

    /// Waits until `attempt` returns something.
    async fn until<T>(&self, mut attempt: impl FnMut(&mut World) -> Option<T> + Send) -> T {
        poll_fn(|_| {
            let mut world = lock(self.world);
            let result = attempt(&mut world);
            world.has_progress |= result.is_some();
            result.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    fn try_enter(
        &self,
        world: &mut World,
        xid: u64,
        only_reads: bool,
    ) -> Option<Result<Entry<Self>, ErrorResponse>> {
        match (world.global(xid).stage, world.global(xid).session) {
            (Stage::Committed, _) => return Some(Ok(Entry::Committed)),
            (Stage::RolledBack, _) => return Some(Err(rolled_back())),
            (_, None) => {
                let idle = world.idle.pop();
                let server =
                    idle.unwrap_or_else(|| Server::new(Link::Session(world.open_session())));
                world.global(xid).session = Some(server.pipe.link.session());
                world.global(xid).branch = Some(Branch::new(server, *NOW));
            }
            _ => {}
        }
        let global = world.global(xid);
        if let branch @ Some(_) = global.branch.take() {
            return Some(Ok(Entry::Held(Turn {
                world: self.world,
                xid,
                branch,
            })));
        } else if only_reads && !global.has_work {
            return Some(Ok(Entry::Aside));
        }
        world.has_progress |= world.global(xid).waiters.insert(self.client);
        let cancels = std::mem::take(&mut world.clients[self.client].cancels);
        cancels.then(|| Err(ErrorResponse::new(codes::QUERY_CANCELED, "no turn")))
    }
}

impl accede_proxy_wire::postgres::held::Searches for ModelHost<'_> {}

impl<'a> Host for ModelHost<'a> {
    type Link = Link;
    type Turn = Turn<'a>;

    fn split(&self, text: &Bytes) -> Vec<Part> {
        vec![Part::whole(sql::classify(
            text,
            lock(self.world).options.reads_wait,
        ))]
    }

    fn new_id(&mut self) -> u64 {
        self.client as u64
    }

    fn now(&self) -> Instant {
        *NOW
    }

    fn catalog(&self) -> Arc<Catalog> {
        Arc::default()
    }

    async fn undecided(&self, _: Instant) -> Arc<Undecided> {
        let world = lock(self.world);
        let open = world
            .globals
            .iter()
            .filter(|(_, global)| global.stage == Stage::Open);
        let writers = open.filter_map(|(xid, _)| Xid::from_u64(*xid));
        Arc::new([(sql::TABLE.to_owned(), writers.collect())].into())
    }

    async fn ended(&self, _: Instant) -> Option<Arc<Ended>> {
        Some(Arc::default())
    }

    fn wants_evidence(&self, _: u64) -> bool {
        true
    }

    fn note_simple_read(&self, _: u64, _: u32) {}

    fn note_defaults(&self, _: &str) {}

    fn set_cancel_key(&mut self, _: &[u8]) {}

    async fn exchange(
        &mut self,
        client: &mut Pipe<Link>,
        server: &mut Pipe<Link>,
        wait: Wait,
    ) -> Event {
        let exchange = |world: &mut World| {
            if wait.is_held {
                let global = world.global(self.xid);
                let is_wanted = global.stage == Stage::Committing || !global.waiters.is_empty();
                if global.stage == Stage::RolledBack {
                    return Some(Event::RolledBack(rolled_back()));
                } else if wait.may_yield && is_wanted {
                    return Some(Event::Wanted);
                }
            }
            let (own, session) = (
                &mut world.clients[self.client],
                &mut world.sessions[server.link.session()],
            );
            let has_news = transfer(client, &mut own.input, &mut own.output, own.is_gone)
                | transfer(
                    server,
                    &mut session.input,
                    &mut session.output,
                    session.is_gone,
                );
            if std::mem::take(&mut own.cancels) && !session.input.is_empty() {
                session.is_canceled = true;
                world.note(format!("{} cancels", self.client));
            }
            has_news.then_some(Event::Io)
        };
        self.until(exchange).await
    }

    fn is_alive(&self, server: &mut Pipe<Link>) -> bool {
        !server.is_gone
    }

    async fn enter(&mut self, xid: Xid, only_reads: bool) -> Result<Entry<Self>, ErrorResponse> {
        self.xid = xid.as_u64();
        let entry = self
            .until(|world| self.try_enter(world, self.xid, only_reads))
            .await;
        lock(self.world)
            .global(self.xid)
            .waiters
            .remove(&self.client);
        entry
    }

    async fn await_release(&mut self, _: Weak<Claim>) -> Result<(), ErrorResponse> {
        Err(ErrorResponse::new(codes::LOCK_NOT_AVAILABLE, "claimed"))
    }

    fn holds(&self, xid: Xid) -> bool {
        lock(self.world).global(xid.as_u64()).stage == Stage::Open
    }

    fn doom(&mut self, turn: Turn<'a>, _: &str, _: bool) {
        lock(self.world).global(turn.xid).roll_back();
    }

    fn report_loss(&mut self, loss: Loss) {
        lock(self.world).global(loss.xid.as_u64()).roll_back();
    }
}

pub(super) struct Turn<'a> {
    world: &'a Mutex<World>,
    xid: u64,
    /// Present until the turn is dropped.
    branch: Option<Branch<Link>>,
}

impl Deref for Turn<'_> {
    type Target = Branch<Link>;

    fn deref(&self) -> &Self::Target {
        self.branch.as_ref().expect("the turn has not ended")
    }
}

impl DerefMut for Turn<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.branch.as_mut().expect("the turn has not ended")
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut world = lock(self.world);
        let global = world.global(self.xid);
        if self.is_in_use() {
            global.roll_back();
        }
        global.has_work = self.has_work();
        global.branch = self.branch.take();
    }
}
