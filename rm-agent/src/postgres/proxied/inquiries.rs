//! Makes a client's statements [wait for the undecided rows that they search](crate::engine::searches).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use accede_proto::Xid;
use bytes::Bytes;
use sqlx::Postgres;

use super::{Proxied, Sent, Tracker, xa_searches::XaSearch};
use crate::{
    at::access::Syntax,
    clock,
    context::Kind,
    engine::{
        reads::sources::table_hash,
        searches::{
            Inquiry, Plan, Reader, Relayed, Searcher, StaleReads, Text, Values, Verdict, View,
        },
    },
    error::Error,
    limits,
    postgres::undone,
};

/// The searches of one connection. They can outlast their transaction, whose COMMIT may be sent with them.
#[derive(Debug, Default)]
pub(super) struct Inquiries {
    /// The role with which the client has logged in.
    pub(super) role: Arc<str>,
    pub(super) reader: Reader,
    pub(super) stale_reads: StaleReads,
    pub(super) xa_search: Option<XaSearch>,
    view: View,
    /// The transaction of `view` has ended.
    has_ended: bool,
    /// The latest transaction is above READ COMMITTED, so the next probably is too.
    pub(super) keeps_snapshot: bool,
    /// The statement that is about to be sent, and whether the proxy could send it again.
    upcoming: Option<(Arc<Plan>, Option<Inquiry<Postgres>>, bool)>,
    /// Those whose results the client must not get before their review.
    unreviewed: Vec<Inquiry<Postgres>>,
    /// The one whose statement is being sent again.
    repeated: Option<Inquiry<Postgres>>,
}

/// Reads the parameter types of a Parse, and the formats and values of a Bind.
pub(super) fn relayed(types: &[u8], bind: &[u8]) -> Option<Vec<Relayed>> {
    let types = types.get(2..).unwrap_or_default().as_chunks().0;
    let (count, rest) = bind.split_first_chunk()?;
    let (formats, rest) = rest.split_at_checked(2 * usize::from(u16::from_be_bytes(*count)))?;
    let (formats, mut values, mut all) = (
        formats.as_chunks().0,
        Bytes::copy_from_slice(rest.get(2..)?),
        Vec::new(),
    );
    while let Some(length) = values
        .first_chunk()
        .map(|length| i32::from_be_bytes(*length))
    {
        let length = usize::try_from(length).ok();
        let end = Some(4 + length.unwrap_or(0)).filter(|end| *end <= values.len())?;
        let value = values.split_to(end).slice(4..);
        all.push(Relayed {
            type_oid: types
                .get(all.len())
                .map_or(0, |oid| u32::from_be_bytes(*oid)),
            // A single format applies to all values.
            is_binary: formats.get(all.len()).or(formats.first()) == Some(&[0, 1]),
            value: length.map(|_| value),
        });
    }
    Some(all)
}

impl Sent<'_> {
    /// What to plan, unless the statement waits for no search.
    pub(super) fn search_text<'a>(
        &'a self,
        proxied: &Proxied,
        role: &'a Arc<str>,
    ) -> Option<Text<'a>> {
        (self.may_search && proxied.pool.guards_searches()).then_some(Text {
            sql: self.sql,
            is_prepared: self.values.is_some(),
            role: Some(role),
            follows_cascades: true,
        })
    }
}

impl Proxied {
    pub(super) fn refuse_lasting_effects(
        &self,
        xid: Option<Xid>,
        plan: Option<&Plan>,
    ) -> Result<(), Error> {
        let effects = plan
            .filter(|_| xid.is_some())
            .map(|plan| &plan.lasting_effects[..]);
        (self.pool.planner()).refuse_lasting_effects(effects.unwrap_or_default())
    }
}

impl Inquiries {
    pub(super) fn view(&mut self) -> &mut View {
        if std::mem::take(&mut self.has_ended) {
            self.view = View::default();
        }
        &mut self.view
    }

    /// Notes the statement that is about to be sent. Returns whether its search is guarded.
    pub(super) fn prepare(
        &mut self,
        proxied: &Proxied,
        sent: Sent<'_>,
        plan: Arc<Plan>,
        wait_limit: Duration,
    ) -> bool {
        let values = || {
            Values::Relayed(
                sent.values
                    .and_then(|bind| relayed(sent.types, bind))
                    .unwrap_or_default(),
            )
        };
        let searcher = Searcher {
            kind: Kind::of_client(sent.xid),
            wait_limit,
            reader: self.reader,
        };
        let mut inquiry = Inquiry::new((&proxied.pool, &plan), values, searcher);
        if let (Some(inquiry), Some(earlier)) = (&mut inquiry, self.repeated.take()) {
            inquiry.continue_from(earlier);
        }
        let is_guarded = !plan.tables.is_empty();
        self.upcoming = Some((plan, inquiry, sent.may_repeat && !self.keeps_snapshot));
        is_guarded
    }

    pub(super) fn must_wait_in_advance(&self) -> bool {
        matches!(&self.upcoming, Some((_, Some(inquiry), may_repeat)) if inquiry.must_wait_in_advance(*may_repeat))
    }

    /// Immediately precedes the sending of the statement.
    pub(super) fn begin_run(&mut self) {
        if let Some((plan, inquiry, _)) = self.upcoming.take() {
            self.view().note(&plan, Syntax::Postgres);
            let Some(mut inquiry) = inquiry else { return };
            inquiry.begin_run();
            let mut surplus = self
                .unreviewed
                .iter_mut()
                .skip(limits::MAX_UNREVIEWED)
                .rev();
            if !surplus
                .by_ref()
                .take(limits::MAX_UNREVIEWED)
                .any(|it| it.absorb(&inquiry))
            {
                self.unreviewed.push(inquiry);
            }
        }
    }

    pub(super) fn forget_upcoming(&mut self) {
        self.upcoming = None;
    }

    pub(super) fn end_transaction(&mut self) {
        self.has_ended = true;
    }
}

impl Tracker {
    /// Follows `SET accede.reads`, or with `true` also `SET accede.xid`. Either begins other work.
    pub fn set_reads(&self, wait: bool) {
        let mut inquiries = self.inquiries.lock();
        (inquiries.reader, inquiries.stale_reads) =
            (Reader::of_client(wait), StaleReads::default());
    }

    /// Whether the review of the latest searches is likely to wait for a writer, if one matches.
    pub fn may_wait(&self) -> bool {
        self.inquiries
            .lock()
            .unreviewed
            .iter()
            .any(Inquiry::may_wait)
    }

    /// Precedes a join, with which the transaction may take its snapshot.
    pub fn before_join(&self) {
        self.inquiries.lock().view().open(clock::now());
    }

    /// Notes the isolation level that a join has returned.
    pub fn note_isolation(&self, level: &str) {
        self.inquiries.lock().keeps_snapshot = !level.starts_with("read ");
    }

    pub(super) async fn wait_in_advance(&self) -> Result<(), Error> {
        let (upcoming, view) = {
            let mut inquiries = self.inquiries.lock();
            (inquiries.upcoming.take(), inquiries.view().clone())
        };
        let Some((plan, mut inquiry, may_repeat)) = upcoming else {
            return Ok(());
        };
        if let Some(inquiry) = &mut inquiry {
            inquiry.wait_in_advance(&view, may_repeat).await?;
        }
        let mut inquiries = self.inquiries.lock();
        inquiries.upcoming = Some((plan, inquiry, may_repeat));
        inquiries.begin_run();
        Ok(())
    }

    /// Whether the client must not get the latest results before [`review`](Self::review).
    pub fn has_searches(&self) -> bool {
        !self.inquiries.lock().unreviewed.is_empty()
    }

    /// Forgets the searches of statements that have failed, or that a shortcut has checked.
    pub fn forget_searches(&self) {
        self.inquiries.lock().unreviewed.clear();
    }

    /// The hashes by which undo records list the tables of the unreviewed searches, as an array. Returns
    /// `None` if one may search any table.
    pub(super) fn searched_tables(&self) -> Option<String> {
        let inquiries = self.inquiries.lock();
        let tables = inquiries.unreviewed.iter().flat_map(|it| it.tables());
        let hashes = tables.map(|name| (!name.is_empty()).then(|| table_hash(name)));
        Some(undone::array(
            hashes.collect::<Option<BTreeSet<_>>>()?.into_iter(),
        ))
    }

    /// Waits until the results of the latest statements stand. Returns whether there is only one, and it
    /// must run again, which `may_repeat` allows.
    ///
    /// # Errors
    /// A retryable one if a rollback may have changed a result.
    pub async fn review(&self, may_repeat: bool) -> Result<bool, Error> {
        let (unreviewed, mut view, keeps_snapshot) = {
            let mut all = self.inquiries.lock();
            // A statement that is sent again after the end of its transaction gets a new snapshot.
            let keeps_snapshot = all.keeps_snapshot && !(all.has_ended && may_repeat);
            (
                std::mem::take(&mut all.unreviewed),
                all.view.clone(),
                keeps_snapshot,
            )
        };
        let may_repeat = may_repeat && unreviewed.len() == 1;
        for mut inquiry in unreviewed {
            match inquiry
                .review(&mut view, keeps_snapshot, may_repeat)
                .await?
            {
                Verdict::Decided => {}
                Verdict::Undecided => self.note_undecided(&inquiry),
                Verdict::Repeat => {
                    self.inquiries.lock().repeated = Some(inquiry);
                    return Ok(true);
                }
            }
        }
        self.inquiries.lock().view = view;
        Ok(false)
    }
}
