//! Keeps a transaction without an XID from destroying rows, which the capture does not see.

use super::{Session, Status};
use crate::{
    Rules,
    postgres::{
        guard::{REFUSE_DESTRUCTION, WATCH_TABLES},
        queue::{Effect, Owner, ends_with_ready},
    },
};

impl<R: Rules> Session<R> {
    /// Precedes a client's message whose statement may destroy rows. The commit checks for that.
    pub(super) fn watch_tables(&mut self, tag: u8) {
        self.send_ahead(WATCH_TABLES, tag);
        self.transaction.watches_tables = true;
    }

    /// Checks ahead of a client's message, after which the commit could not do so.
    pub(super) fn check_tables(&mut self, tag: u8) {
        // A failed transaction would refuse the check, although it accepts an empty statement.
        let has_failed = self.transaction.status == Status::Failed && self.is_up_to_date();
        if self.transaction.watches_tables && !has_failed {
            self.send_ahead(REFUSE_DESTRUCTION, tag);
        }
    }

    fn send_ahead(&mut self, command: &str, tag: u8) {
        let of_query = ends_with_ready(tag);
        self.send_command(command, &Owner::Ahead { of_query }, Effect::None);
    }
}
