//! Tells an agent which branches have written its tables, and waits for them on behalf of its searches.

use std::{sync::Arc, time::Duration};

use accede_core::{Resource, State, Xid};
use accede_proto::v1::{AskWriters, AwaitWriters, AwaitedWriters, branch_event::Body};
use tokio::{sync::Notify, time::timeout};

use crate::{
    clock,
    context::ServerContext,
    dispatch::sessions::BranchSession,
    limits::{ASK_ENDED, TURN_REVIEW, WRITERS_LISTED},
    pipeline::queue::Job,
    waits::Search,
    wire::{
        convert::{self, Checked},
        refusal,
    },
    written_tables::Asker,
};

/// One request of a session.
pub(super) struct Call {
    pub(super) context: Arc<ServerContext>,
    pub(super) session: Arc<BranchSession>,
    pub(super) tag: u64,
    pub(super) resource: Resource,
}

impl Call {
    /// Returns the job that responds, unless that has happened already.
    pub(super) fn ask(self, question: AskWriters) -> Checked<Option<Job>> {
        let tables = question.tables.len() + question.watched.len();
        convert::at_most("the list of tables", tables, ASK_ENDED)?;
        // The entries in flight do not matter, but a former leader would miss the latest branches.
        if self.context.peers.is_none() {
            self.answer(&self.context.state.read(), &question);
            return Ok(None);
        }
        Ok(Some(Job::Read(Box::new(move |state| match state {
            Ok(state) => self.answer(state, &question),
            Err(error) => (self.session).refuse(self.tag, refusal::of_submit_error(&error)),
        }))))
    }

    fn answer(&self, state: &State, question: &AskWriters) {
        let (context, session) = (&self.context, &self.session);
        let asker = Asker {
            agent: session.agent,
            output: &session.output,
            resource: &self.resource,
        };
        let now = (clock::now(), context.clock.at());
        let writers = context.written_tables.answer(state, &asker, question, now);
        session.push(self.tag, Body::Writers(writers));
    }

    /// Responds in the background.
    pub(super) fn wait(self, request: AwaitWriters) -> Checked<()> {
        convert::at_most("the list of writers", request.writers.len(), WRITERS_LISTED)?;
        let writers = request.writers.iter().map(|bits| convert::xid(*bits));
        let (waits, wake) = (&self.context.lock_waits, Arc::new(Notify::new()));
        let search = Search {
            resource: Arc::clone(&self.resource),
            table: match request.table {
                all if all.is_empty() => all,
                name => convert::name("table", name)?,
            },
            writers: writers.collect::<Checked<Vec<Xid>>>()?,
            until_undone: request.until_undone,
            holds_local_locks: request.holds_local_locks,
            since: self.context.clock.at(),
            wake: Arc::clone(&wake),
            outcome: AwaitedWriters::default(),
        };
        let id = (request.xid, self.context.next_session());
        waits.begin_search(id, search);
        let until = clock::now() + Duration::from_millis(request.wait_limit_ms.into());
        tokio::spawn(async move {
            let (context, session) = (&self.context, &self.session);
            loop {
                let left = until.saturating_duration_since(clock::now());
                let is_overdue = left.is_zero() || session.output.is_closed();
                let outcome = {
                    let (state, now) = (context.state.read(), context.clock.at());
                    let was_undone = |xid| context.written_tables.was_undone(xid);
                    (context.lock_waits).review_search((&state, now), id, was_undone, is_overdue)
                };
                match outcome {
                    Some(outcome) => return session.push(self.tag, Body::AwaitedWriters(outcome)),
                    // The leadership has ended, and the session with it.
                    None if is_overdue => return,
                    // Nothing announces a cycle, or an undo that ends before its transaction.
                    None => drop(timeout(left.min(TURN_REVIEW), wake.notified()).await),
                }
            }
        });
        Ok(())
    }
}
