//! Records that a database sends messages. The record lasts until the database's resource name is
//! freed.

use crate::{
    handle::Context,
    id::Resource,
    reply::{Rejection, Reply},
};

impl Context<'_> {
    pub(crate) fn expect_relay(&mut self, database: Resource) -> Reply {
        if !self.state.databases.contains_key(&database) {
            return Reply::Refused(Rejection::ResourceUnknown);
        }
        self.state.relayed.insert(database);
        Reply::Ok
    }
}
