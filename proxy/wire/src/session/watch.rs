//! Keeps a transaction without an XID from destroying rows, which the capture does not see.

use super::Session;
use crate::{
    Rules,
    guard::{REFUSE_DESTRUCTION, WATCH_TABLES},
    queue::{Effect, Owner, ends_with_ready},
};

impl<R: Rules> Session<R> {
    /// Precedes a client's message whose statement may destroy rows. The commit checks for that.
    pub(super) fn watch_tables(&mut self, tag: u8) {
        self.send_ahead(WATCH_TABLES, tag);
        self.transaction.watches_tables = true;
    }

    /// Checks ahead of a client's message, after which the commit could not do so.
    pub(super) fn check_tables(&mut self, tag: u8) {
        if self.transaction.watches_tables {
            self.send_ahead(REFUSE_DESTRUCTION, tag);
        }
    }

    fn send_ahead(&mut self, command: &str, tag: u8) {
        let of_query = ends_with_ready(tag);
        self.send_command(command, &Owner::Ahead { of_query }, Effect::None);
    }
}
