//! Tells an agent which branches have written its tables, and waits for them on behalf of its searches.

use std::{sync::Arc, time::Duration};

use accede_core::{Resource, State, Xid};
use accede_proto::v1::{
    AskWriters, AwaitWriters, AwaitedWriters, Empty, RowsHidden, branch_event::Body,
};
use tokio::{sync::Notify, time::timeout};

use crate::{
    clock,
    context::ServerContext,
    dispatch::sessions::BranchSession,
    limits::{ASK_ENDED, SEARCH_LATENESS, WRITERS_LISTED},
    pipeline::queue::Job,
    waits::{Place, Search, Stage},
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
        let tables = question.tables.len() + question.watched.len() + question.rows.len();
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

    fn asker(&self) -> Asker<'_> {
        Asker {
            agent: self.session.agent,
            output: &self.session.output,
            resource: &self.resource,
        }
    }

    pub(super) fn note_hidden(self, report: RowsHidden) -> Checked<()> {
        let (context, xid) = (&self.context, convert::xid(report.xid)?);
        let (tables, until) = (context.written_tables).note_hidden(
            (&context.state.read(), xid),
            &self.asker(),
            report.rows,
            clock::now(),
        );
        context
            .lock_waits
            .note_hidden(xid, &tables, context.clock.at());
        self.session
            .push_at(until, self.tag, Body::Accepted(Empty {}));
        Ok(())
    }

    pub(super) fn note_duplicate(self, xid: u64) -> Checked<()> {
        let context = &self.context;
        (context.lock_waits).note_duplicate(&context.state.read(), convert::xid(xid)?);
        self.session.push(self.tag, Body::Accepted(Empty {}));
        Ok(())
    }

    fn answer(&self, state: &State, question: &AskWriters) {
        let (context, session, asker) = (&self.context, &self.session, self.asker());
        let now = (clock::now(), context.clock.at());
        let mut writers = context.written_tables.answer(state, &asker, question, now);
        let search = (&self.resource, question.search);
        writers.must_queue = context.lock_waits.must_queue(question.xid, search, now.1);
        session.push(self.tag, Body::Writers(writers));
    }

    /// Responds in the background.
    pub(super) fn wait(self, request: AwaitWriters) -> Checked<()> {
        convert::at_most("the list of writers", request.writers.len(), WRITERS_LISTED)?;
        let writers = request.writers.iter().map(|bits| convert::xid(*bits));
        let writers = writers.collect::<Checked<Vec<Xid>>>()?;
        let since = self.context.clock.at();
        let place = Place::of(&request, &self.resource, since);
        let table = match request.table {
            all if all.is_empty() => all,
            name => convert::name("table", name)?,
        };
        let (waits, wake) = (&self.context.lock_waits, Arc::new(Notify::new()));
        let search = Search {
            resource: Arc::clone(&self.resource),
            table,
            writers,
            until_undone: request.until_undone,
            until_visible: request.until_visible,
            holds_local_locks: request.holds_local_locks,
            pid: request.pid,
            since,
            place,
            is_ready: false,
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
                let stage = if clock::now() >= until + SEARCH_LATENESS || session.output.is_closed()
                {
                    Stage::Over
                } else if left.is_zero() {
                    Stage::Overdue
                } else {
                    Stage::InTime
                };
                let outcome = {
                    let (state, now) = (context.state.read(), context.clock.at());
                    let was_undone = |xid| context.written_tables.was_undone(xid);
                    (context.lock_waits).review_search((&state, now), id, was_undone, stage)
                };
                let pause = match (outcome, stage) {
                    (Ok(outcome), _) => {
                        return session.push(self.tag, Body::AwaitedWriters(outcome));
                    }
                    // The leadership has ended, and the session with it.
                    (Err(_), Stage::Over) => return,
                    (Err(pause), Stage::Overdue) => pause,
                    (Err(pause), Stage::InTime) => pause.min(left),
                };
                drop(timeout(pause, wake.notified()).await);
            }
        });
        Ok(())
    }
}
