//! Hands the undecided rows that an ordinary query has met on to the next write, as [doubts](super::super::doubts).

use accede_proto::Xid;

use super::{Fallback, Inquiry, Matches, Verdict, first_rollback};
use crate::{
    engine::{
        dialect::Dialect,
        searches::{View, doubts::Read, waiting::Waiting, writers::Candidates},
    },
    error::Error,
    limits,
};

fn writers_of(read: &Read) -> Candidates {
    read.iter()
        .map(|(writer, doubt)| (*writer, doubt.records.clone()))
        .collect()
}

impl<DB: Dialect> Inquiry<DB> {
    pub(super) fn has_doubts(&self) -> bool {
        self.searcher.kind.xid().is_none()
            && self.pool.searches().doubts.has(self.searcher.reader.owner)
    }

    /// Leaves these writers to the owner's next write.
    pub(super) fn doubt(&self, writers: Candidates) -> Verdict {
        let query = (self.searcher.reader.owner, self.values.identity(&self.plan));
        self.pool
            .searches()
            .doubts
            .add(query, writers, self.fallback == Fallback::Doubt);
        Verdict::Undecided
    }

    /// Precedes the review of a query, which raises new doubts about the rows that are still undecided.
    pub(super) fn note_reread(&self, view: &View) {
        let (doubts, owner) = (&self.pool.searches().doubts, self.searcher.reader.owner);
        let writers = writers_of(&doubts.of(owner));
        let comparison = self.comparison(view, &writers);
        doubts.note_query(
            (owner, self.values.identity(&self.plan)),
            &comparison.named_rows(&self.plan),
        );
    }

    /// Precedes a statement.
    ///
    /// # Errors
    /// If it is an ordinary write that may build on an undone value.
    pub(crate) async fn before_write(&mut self, view: &View) -> Result<(), Error> {
        if self.plan.writes() && !self.plan.is_query() && self.has_doubts() {
            Box::pin(self.settle_doubts(view)).await?;
        }
        Ok(())
    }

    /// Waits for the writers whose rows the owner has read, as far as this write may build on those.
    async fn settle_doubts(&mut self, view: &View) -> Result<(), Error> {
        let (pool, owner) = (self.pool.clone(), self.searcher.reader.owner);
        let (doubts, limit) = (&pool.searches().doubts, self.searcher.wait_limit);
        let read = doubts.of(owner);
        let mut writers = writers_of(&read);
        let overwritten = self
            .comparison(view, &writers)
            .overwritten(&self.plan, &read)
            .await;
        writers
            .retain(|writer, _| overwritten.contains(writer) || read[writer].concerns_all_writes);
        if writers.is_empty() {
            return Ok(());
        }
        // The writer may be waiting for this work. Row locks still keep it from overwriting an undecided row.
        let goes_on = self.fallback == Fallback::GoOn;
        let patience = if goes_on {
            limit.min(limits::SEARCH_PATIENCE)
        } else {
            limit
        };
        let (table, mut waiting) = (String::new(), Waiting::new(patience, limit));
        let matches = Matches { writers, table };
        let left = waiting
            .wait((&pool, &self.searcher), self.request(view, &matches, false))
            .await?;
        // A write fails only once, because the connection's next may belong to another request.
        let is_decided = |writer: Xid| !left.undecided.contains(&writer.as_u64());
        doubts.remove(owner, |writer| {
            matches.writers.contains_key(&writer) && is_decided(writer)
        });
        match (first_rollback(&left), left.undecided.first()) {
            (Some(undone), _) => Err(Error::StaleRead {
                undone,
                is_read_again: false,
            }),
            (None, Some(&writer)) if !goes_on => Err(waiting
                .refusal(writer, "this write follows a query for rows")
                .into()),
            (None, _) => Ok(()),
        }
    }
}
