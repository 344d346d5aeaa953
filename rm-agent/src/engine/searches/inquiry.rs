//! Takes one statement through its waits, from before its first run until its result stands.

mod exclusive;
mod ordinary;

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::{
    Xid,
    v1::{AwaitWriters, AwaitedWriters},
};

use super::{
    AtPool, Dialect, Plan, Reader, Values, View, matching::Comparison, view::Window,
    waiting::Waiting, writers::Candidates,
};
use crate::{
    at::access::Names,
    clock,
    context::Kind,
    engine::{
        reads::{
            Basis,
            sources::{Locks, Source},
        },
        transaction::ordinary::LOOKING,
    },
    error::Error,
    limits,
};

/// Who runs a statement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Searcher {
    pub(crate) kind: Kind,
    /// The limit of a wait for a lock.
    pub(crate) wait_limit: Duration,
    pub(crate) reader: Reader,
}

/// What becomes of a statement's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No rollback can change it.
    Decided,
    /// The application gets it, although a rollback can still change it.
    Undecided,
    /// A rollback or the search ahead of it has changed it, so the statement must run again.
    Repeat,
}

/// What a statement does about a writer that it has stopped waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fallback {
    /// The commit of this global transaction waits.
    Depend(Xid),
    /// It is an ordinary write, and fails.
    Fail,
    /// It is an ordinary write that the writer may be waiting for, and goes on.
    GoOn,
    /// It is an ordinary query, and the next write waits.
    Doubt,
    /// It is a page's query, which does not wait at all.
    Note,
}

pub(crate) struct Inquiry<DB: Dialect> {
    pool: AtPool<DB>,
    plan: Arc<Plan>,
    values: Values<DB>,
    searcher: Searcher,
    fallback: Fallback,
    waiting: Waiting,
    /// When its latest run began.
    began: Instant,
    runs: usize,
}

impl<DB: Dialect> std::fmt::Debug for Inquiry<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inquiry")
            .field("tables", &self.plan.tables)
            .finish_non_exhaustive()
    }
}

/// The writers that match a search, and one of their tables.
struct Matches {
    writers: Candidates,
    table: String,
}

fn first_rollback(left: &AwaitedWriters) -> Option<Xid> {
    Xid::from_u64(*left.rolling_back.first().or(left.undone.first())?)
}

impl<DB: Dialect> Inquiry<DB> {
    /// Returns `None` if the statement has nothing to wait for.
    pub(crate) fn new(
        (pool, plan): (&AtPool<DB>, &Arc<Plan>),
        values: impl FnOnce() -> Values<DB>,
        searcher: Searcher,
    ) -> Option<Self> {
        let has_doubts =
            || searcher.kind.xid().is_none() && pool.searches().doubts.has(searcher.reader.owner);
        if plan.tables.is_empty() && !has_doubts() {
            return None;
        }
        let fallback = match (searcher.kind.xid(), plan.is_query(), searcher.reader.waits) {
            (Some(xid), ..) => Fallback::Depend(xid),
            (None, false, true) => Fallback::Fail,
            (None, false, false) => Fallback::GoOn,
            (None, true, true) => Fallback::Doubt,
            (None, true, false) => Fallback::Note,
        };
        let (long, short) = (
            searcher.wait_limit,
            searcher.wait_limit.min(limits::SEARCH_PATIENCE),
        );
        let (patience, outage_limit) = match fallback {
            Fallback::Depend(_) => (short, long),
            Fallback::Fail => (long, long),
            Fallback::GoOn | Fallback::Doubt | Fallback::Note => (short, Duration::ZERO),
        };
        let patience = if plan.search.is_impatient {
            Duration::ZERO
        } else {
            patience
        };
        Some(Self {
            pool: pool.clone(),
            plan: Arc::clone(plan),
            values: values(),
            searcher,
            fallback,
            waiting: Waiting::new(patience, outage_limit),
            began: clock::now(),
            runs: 0,
        })
    }

    /// The searched tables, as in [`Plan::tables`].
    pub(crate) fn tables(&self) -> &[String] {
        &self.plan.tables
    }

    /// Lets this stand for a later run of the same statement too, with any values. Returns false if `later`
    /// belongs to another statement.
    pub(crate) fn absorb(&mut self, later: &Self) -> bool {
        let is_same = self.plan.text_hash == later.plan.text_hash
            && self.searcher.kind.xid() == later.searcher.kind.xid();
        if is_same {
            self.values = Values::Relayed(Vec::new());
        }
        is_same
    }

    /// Takes over from the inquiry of the same statement's previous run.
    pub(crate) fn continue_from(&mut self, earlier: Self) {
        (self.waiting, self.runs) = (earlier.waiting, earlier.runs);
    }

    /// Notes that the statement's result may still be undone, so that a write in the same transaction which
    /// builds on it fails.
    pub(crate) fn note_undecided(&self, basis: &mut Basis) {
        let names = if self.plan.searches_everything() {
            Names::everything()
        } else {
            Names::of(self.plan.tables.iter().map(|name| name.as_str().into()))
        };
        // The snapshots that are at hand may be later than the statement's.
        basis.sources.add(Source {
            names,
            snapshot: None,
            locks: Locks::None,
        });
        self.pool
            .first_reads()
            .share(self.searcher.kind.xid(), basis);
    }

    /// Whether the statement is likely to wait for a writer, if one matches.
    pub(crate) fn may_wait(&self) -> bool {
        let has_tables = !self.plan.tables.is_empty();
        has_tables
            && self.fallback != Fallback::Note
            && self.pool.quiet(&self.plan.tables).is_none()
    }

    /// Whether [`wait_in_advance`](Self::wait_in_advance) has anything to do.
    pub(crate) fn must_wait_in_advance(&self, may_repeat: bool) -> bool {
        !(may_repeat && self.plan.is_repeatable) && self.may_wait()
            || self.plan.writes() && self.has_doubts()
    }

    /// Precedes a statement. `may_repeat` says whether its caller could run it again.
    ///
    /// # Errors
    /// If it is an ordinary write that may build on an undone value, or if nobody can tell who has written
    /// its tables.
    pub(crate) async fn wait_in_advance(
        &mut self,
        view: &View,
        may_repeat: bool,
    ) -> Result<(), Error> {
        self.before_write(view).await?;
        let is_in_vain = view.exclusive.is_some() || self.is_bound(view) && view.is_fixed();
        if may_repeat && self.plan.is_repeatable || !self.may_wait() || is_in_vain {
            return Ok(());
        }
        let waited = Box::pin(self.wait_for_current(view)).await;
        self.unless_tolerated(waited, ())
    }

    /// Whether its result is the same whatever it waits for, provided that the transaction keeps its snapshot.
    /// A wait would only let that grow stale or hold up the writer, so the global commit or the next write waits.
    fn is_bound(&self, view: &View) -> bool {
        match self.fallback {
            Fallback::Depend(_) => self.plan.is_query() || view.exclusive.is_some(),
            Fallback::Doubt => view.exclusive.is_some(),
            Fallback::Fail | Fallback::GoOn | Fallback::Note => false,
        }
    }

    async fn wait_for_current(&mut self, view: &View) -> Result<(), Error> {
        for round in 0..limits::SEARCH_ROUNDS {
            let Some(matches) = self.matches(view, Window::now(), round == 0).await? else {
                break;
            };
            let left = self.wait(view, &matches, true).await?;
            if !left.undecided.is_empty() || !left.rolling_back.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// An outage must not stop the statements that may go on anyway.
    fn unless_tolerated<T>(&self, result: Result<T, Error>, instead: T) -> Result<T, Error> {
        match (result, self.fallback) {
            (
                Err(Error::Database { .. } | Error::Refused(_)),
                Fallback::GoOn | Fallback::Doubt | Fallback::Note,
            ) => Ok(instead),
            (result, _) => result,
        }
    }

    /// Immediately precedes each run.
    pub(crate) fn begin_run(&mut self) {
        (self.began, self.runs) = (clock::now(), self.runs + 1);
        self.pool.renew_quiet(&self.plan.tables);
    }

    /// Follows the first result of a run, before the application gets it.
    ///
    /// # Errors
    /// A retryable one if a rollback may have changed the result and the statement cannot run again, or
    /// if it is an ordinary write that has waited too long.
    pub(crate) async fn review(
        &mut self,
        view: &mut View,
        keeps_snapshot: bool,
        may_repeat: bool,
    ) -> Result<Verdict, Error> {
        if !self.plan.writes() && self.has_doubts() {
            self.note_reread(view);
        }
        let window = view.window(&self.plan, DB::SYNTAX, self.began, keeps_snapshot);
        if self.plan.tables.is_empty() || self.pool.was_quiet(&self.plan.tables, window).await {
            return Ok(Verdict::Decided);
        }
        let may_repeat = may_repeat
            && !keeps_snapshot
            && self.plan.is_repeatable
            && self.runs < limits::SEARCH_ATTEMPTS;
        if keeps_snapshot && self.is_bound(view) {
            self.waiting.set_patience(Duration::ZERO);
        }
        let verdict = Box::pin(self.judge(view, window, may_repeat)).await;
        self.unless_tolerated(verdict, Verdict::Undecided)
    }

    async fn judge(
        &mut self,
        view: &View,
        window: Window,
        may_repeat: bool,
    ) -> Result<Verdict, Error> {
        let standing = |inquiry: &Self| {
            if inquiry.waiting.in_cycle.is_empty() {
                Verdict::Decided
            } else {
                Verdict::Undecided
            }
        };
        let Some(mut matches) = self.matches(view, window, may_repeat).await? else {
            return Ok(standing(self));
        };
        let left = match self.fallback {
            Fallback::Note => return Ok(self.doubt(matches.writers)),
            Fallback::Doubt => match self.wait(view, &matches, may_repeat).await {
                Ok(left) => left,
                Err(_) => return Ok(self.doubt(matches.writers)),
            },
            _ => self.wait(view, &matches, may_repeat).await?,
        };
        let open = BTreeSet::from_iter(
            left.undecided
                .iter()
                .chain(&left.rolling_back)
                .chain(&left.undone),
        );
        matches
            .writers
            .retain(|writer, _| open.contains(&writer.as_u64()));
        // Nobody knows whether ordinary work has written, and a series of reports must not repeat forever.
        let is_outdated = left.is_overtaken || left.follows_ordinary_work && self.runs == 1;
        match (first_rollback(&left), self.fallback) {
            _ if is_outdated => Ok(Verdict::Repeat),
            _ if open.is_empty() => Ok(standing(self)),
            (Some(_), _) if may_repeat && left.rolling_back.is_empty() => Ok(Verdict::Repeat),
            (_, Fallback::Doubt | Fallback::Note) => Ok(self.doubt(matches.writers)),
            (Some(undone), _) => Err(Error::StaleRead {
                undone,
                is_read_again: true,
            }),
            (None, Fallback::Fail) => Err(self.refusal(left.undecided[0], &matches)),
            (None, Fallback::Depend(xid)) if !left.is_searcher_decided => {
                let request = self.request(view, &matches, false);
                self.pool
                    .add_dependency((xid, self.searcher.kind), request)
                    .await?;
                Ok(Verdict::Undecided)
            }
            (None, Fallback::Depend(_) | Fallback::GoOn) => Ok(Verdict::Undecided),
        }
    }

    /// The error of an ordinary write that has waited too long for this writer.
    fn refusal(&mut self, writer: u64, matches: &Matches) -> Error {
        let what = format!("this statement's search matches rows of {}", matches.table);
        self.waiting.refusal(writer, &what).into()
    }

    fn comparison<'a>(&'a self, view: &'a View, candidates: &'a Candidates) -> Comparison<'a, DB> {
        Comparison {
            pool: &self.pool,
            values: &self.values,
            view,
            candidates,
        }
    }

    /// Returns `None` if there is nothing to wait for. A statement that `may_queue` also waits behind its equals.
    async fn matches(
        &self,
        view: &View,
        window: Window,
        may_queue: bool,
    ) -> Result<Option<Matches>, Error> {
        let (pool, own) = (&self.pool, self.searcher.kind.xid());
        let is_relevant = |writer| {
            own.or(self.searcher.reader.enclosing) != Some(writer)
                && !self.waiting.in_cycle.contains(&writer)
                && own.is_none_or(|own| !pool.depends_on(own, writer))
        };
        let queued = own
            .filter(|_| may_queue)
            .map(|own| (own, self.values.identity(&self.plan)));
        let writers = pool.candidates((&self.plan.tables, view, window), queued, is_relevant);
        let (mut writers, must_queue) = writers.await.map_err(Error::database(LOOKING))?;
        let mut table = String::new();
        if !writers.is_empty() {
            let matching;
            (matching, table) = self.comparison(view, &writers).matching(&self.plan).await;
            writers.retain(|writer, _| matching.contains(writer));
        }
        Ok((must_queue || !writers.is_empty()).then_some(Matches { writers, table }))
    }

    fn request(&self, view: &View, matches: &Matches, until_undone: bool) -> AwaitWriters {
        AwaitWriters {
            resource: self.pool.resource().to_owned(),
            xid: self.searcher.kind.xid().map_or(0, Xid::as_u64),
            writers: matches
                .writers
                .keys()
                .map(|writer| writer.as_u64())
                .collect(),
            table: matches.table.clone(),
            until_undone,
            holds_local_locks: view.holds_locks,
            search: self.values.identity(&self.plan),
            ..AwaitWriters::default()
        }
    }

    /// Waits for the writers while the statement's patience lasts, and for their undos if `until_undone`.
    async fn wait(
        &mut self,
        view: &View,
        matches: &Matches,
        until_undone: bool,
    ) -> Result<AwaitedWriters, Error> {
        let request = self.request(view, matches, until_undone);
        let left = self
            .waiting
            .wait((&self.pool, &self.searcher), request)
            .await?;
        if until_undone && !left.undone.is_empty() && left.undecided.is_empty() {
            // The statement looks again, and the writers that it then meets deserve as much time.
            self.waiting.note_move((&self.pool, &self.searcher));
        }
        let undone = left.undone.iter().copied().filter_map(Xid::from_u64);
        for record in undone.filter_map(|xid| matches.writers.get(&xid)).flatten() {
            record.undone_by(Some(clock::now()));
        }
        Ok(left)
    }
}
