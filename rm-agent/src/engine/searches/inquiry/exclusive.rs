//! Lets the first statement of a transaction on SQLite wait without the database's lock, which an undo needs.

use std::time::Duration;

use super::{Fallback, Inquiry, Matches};
use crate::{
    engine::{
        dialect::Dialect,
        searches::{View, view::Window, waiting::Waiting},
    },
    error::Error,
};

/// The writers for which a transaction gives up its lock.
pub(crate) struct Obstacles(Matches);

impl<DB: Dialect> Inquiry<DB> {
    /// Follows BEGIN, and does not wait.
    pub(crate) async fn obstacles(&self, view: &View) -> Result<Option<Obstacles>, Error> {
        if self.plan.tables.is_empty() || self.fallback == Fallback::Note {
            return Ok(None);
        }
        let Some(mut matches) = self.matches(view, Window::now(), false).await? else {
            return Ok(None);
        };
        // An undo record outlasts its transaction's commit for a moment.
        let request = self.request(view, &matches, false);
        let mut asking = Waiting::new(Duration::ZERO, Duration::ZERO);
        let Ok(left) = asking.wait((&self.pool, &self.searcher), request).await else {
            // The statement's review deals with an outage.
            return Ok(None);
        };
        let open = [left.undecided, left.rolling_back].concat();
        (matches.writers).retain(|writer, _| open.contains(&writer.as_u64()));
        Ok((!open.is_empty()).then_some(Obstacles(matches)))
    }

    /// Waits once the lock has been given up. Returns whether they have ended in time.
    ///
    /// # Errors
    /// If it is an ordinary write, and they have not.
    pub(crate) async fn outlast(&mut self, Obstacles(matches): Obstacles) -> Result<bool, Error> {
        let Ok(left) = self.wait(&View::default(), &matches, true).await else {
            return Ok(false);
        };
        match left.undecided.first() {
            Some(&writer) if self.fallback == Fallback::Fail => Err(self.refusal(writer, &matches)),
            undecided => Ok(undecided.is_none() && left.rolling_back.is_empty()),
        }
    }
}
