//! Lists the branches whose undecided rows a statement may have met.
//!
//! The coordinator knows them by their tables. If it cannot tell, all undo records count, so that ordinary
//! work goes on without it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::{
    Xid,
    v1::{AskWriters, Writers},
    waits::QUIET_PROMISE,
};
use tokio::time::timeout;

use super::{
    AtPool, Author, Dialect, Statement,
    records::{Record, record_id},
    view::{View, Window},
};
use crate::{
    clock,
    engine::{phase_two::finish::UNDOABLE, pool::crowd::RecordId},
    limits,
    registrar::quiet::{Quiet, QuietTables},
};

/// The records of each writer, in the order of its branches.
pub(super) type Candidates = BTreeMap<Xid, Vec<Arc<Record>>>;

/// Each branch, and the time by which it was undone if it has been.
pub(super) type Listing = BTreeMap<RecordId, Option<Instant>>;

/// The coordinator keeps the times of branches in whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

impl<DB: Dialect> AtPool<DB> {
    pub(super) fn quiet_tables(&self) -> &QuietTables {
        let tables = self.registrar().quiet_tables();
        tables.expect("only called if searches are guarded")
    }

    pub(super) fn quiet(&self, tables: &[String]) -> Option<Quiet> {
        self.quiet_tables().get(self.resource(), tables)
    }

    /// Renews the promise for quiet tables in the background, while a statement searches them.
    pub(super) fn renew_quiet(&self, tables: &[String]) {
        let is_due = |quiet: Quiet| quiet.until < clock::now() + QUIET_PROMISE / 2;
        if self.quiet(tables).is_some_and(is_due)
            && let Ok(renewal) = Arc::clone(&self.searches().renewal).try_lock_owned()
        {
            let pool = self.clone();
            tokio::spawn(async move {
                let watched = pool.quiet_tables().in_use(pool.resource());
                let question = AskWriters {
                    watched,
                    ..AskWriters::default()
                };
                pool.ask_writers(question, Duration::ZERO).await;
                drop(renewal);
            });
        }
    }

    pub(super) async fn was_quiet(&self, tables: &[String], window: Window) -> bool {
        let covers = |quiet: Quiet| quiet.since <= window.from && window.until <= quiet.until;
        match self.quiet(tables) {
            Some(quiet) if covers(quiet) => true,
            Some(_) => {
                drop(self.searches().renewal.lock().await);
                self.quiet(tables).is_some_and(covers)
            }
            None => false,
        }
    }

    /// Returns the response, and when the question was sent.
    pub(super) async fn ask_writers(
        &self,
        question: AskWriters,
        within: Duration,
    ) -> Option<(Writers, Instant)> {
        let (resource, paused_until) = (self.resource(), &self.searches().paused_until);
        if paused_until.lock().is_some_and(|end| clock::now() < end) {
            return None;
        }
        let watched = question.watched.clone();
        self.quiet_tables().watch(resource, &watched);
        let question = AskWriters {
            resource: resource.to_owned(),
            undone_within_us: u64::try_from(within.as_micros()).unwrap_or(u64::MAX),
            ..question
        };
        let asked = clock::now();
        let Ok(answer) =
            timeout(limits::WRITERS_PATIENCE, self.registrar().writers(question)).await
        else {
            *paused_until.lock() = Some(clock::now() + 2 * limits::WRITERS_PATIENCE);
            self.quiet_tables().forget();
            return None;
        };
        let answer = answer?;
        self.quiet_tables()
            .note_answer(resource, asked, (&watched, &answer.quiet_us));
        Some((answer, asked))
    }

    /// Also returns whether the search must queue.
    async fn list_at_coordinator(
        &self,
        question: AskWriters,
        window: Window,
    ) -> Option<(Listing, bool)> {
        let within = clock::now() - window.from + limits::WRITERS_PATIENCE;
        let (answer, asked) = self.ask_writers(question, within).await?;
        // The coordinator has answered at some time between `asked` and now.
        let now = clock::now();
        if Duration::from_micros(answer.remembered_us) < now - window.from && window.from < asked {
            return None;
        }
        let (mut listing, mut in_window) = (Listing::new(), BTreeSet::new());
        for branch in answer.branches {
            let age = Duration::from_millis(branch.age_ms);
            let undone = branch
                .undone_us_ago
                .and_then(|ago| now.checked_sub(Duration::from_micros(ago)));
            // A branch whose undo has failed is listed as open too.
            if undone.is_none_or(|at| at >= window.from) {
                let id = (branch.xid.cast_signed(), branch.branch.cast_signed());
                listing.entry(id).or_insert(undone);
                in_window.extend(
                    (age.is_zero() || asked <= window.until + age + ROUNDING).then_some(id.0),
                );
            }
        }
        // Only a writer's later branches tell which values its rows had during the window.
        listing.retain(|(writer, _), _| in_window.contains(writer));
        Some((listing, answer.must_queue))
    }

    async fn list_in_database(&self, window: Window) -> Result<Listing, sqlx::Error> {
        let sql = DB::search_sql();
        let query = sql.records_query(clock::now() - window.from + limits::UNDO_COMMIT_SLACK);
        let rows = self.look_up(Statement::text(query), Author::Agent).await?;
        let entry = |row: &DB::Row| {
            let is_undone = DB::read_int(row, 2)? != i64::from(UNDOABLE);
            Ok((record_id::<DB>(row)?, is_undone.then(clock::now)))
        };
        rows.iter().map(entry).collect()
    }

    /// The writers for which `is_relevant` holds, and whose rows in these tables may have been undecided
    /// during the window. Also returns whether the search that `queued` names must queue behind its equals.
    pub(super) async fn candidates(
        &self,
        (tables, view, window): (&[String], &View, Window),
        queued: Option<(Xid, u64)>,
        is_relevant: impl Fn(Xid) -> bool,
    ) -> Result<(Candidates, bool), sqlx::Error> {
        let question = AskWriters {
            tables: tables.to_vec(),
            watched: tables.to_vec(),
            xid: queued.map_or(0, |it| it.0.as_u64()),
            search: queued.map_or(0, |it| it.1),
            ..AskWriters::default()
        };
        let in_database = || Box::pin(self.list_in_database(window));
        let (mut listing, must_queue) = if let Some(listing) = &view.exclusive {
            (listing.get_or_try_init(in_database).await?.clone(), false)
        } else if let Some(listed) = self.list_at_coordinator(question, window).await {
            listed
        } else {
            (in_database().await?, false)
        };
        let xid = |id: &RecordId| Xid::from_u64(id.0.cast_unsigned());
        listing.retain(|id, _| xid(id).is_some_and(&is_relevant));
        let mut records = self.records(listing.keys().copied()).await?;
        let mut candidates = Candidates::new();
        for (id, undone) in listing {
            if let (Some(xid), Some(record)) = (xid(&id), records.remove(&id))
                && record.undone_by(undone).is_none_or(|at| at >= window.from)
            {
                candidates.entry(xid).or_default().push(record);
            }
        }
        Ok((candidates, must_queue))
    }
}
