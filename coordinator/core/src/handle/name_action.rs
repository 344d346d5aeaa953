//! Registers a resource name as an action: a named operation that agents perform, such as a TCC
//! action.
//!
//! The name cannot also refer to a database, because an agent serving one would receive the other's
//! orders.

use super::size;
use crate::{
    command::NameAction,
    handle::Context,
    limits::MAX_ACTIONS,
    reply::{Rejection, Reply},
};

impl Context<'_> {
    pub(crate) fn name_action(&mut self, command: &NameAction) -> Reply {
        match self.try_name_action(command) {
            Ok(()) => Reply::Ok,
            Err(rejection) => Reply::Refused(rejection),
        }
    }

    pub(super) fn try_name_action(&mut self, command: &NameAction) -> Result<(), Rejection> {
        size::name("an action's name", &command.action)?;
        if self.state.databases.contains_key(&command.action) {
            return Err(Rejection::ResourceIsDatabase);
        }
        if !self.state.actions.contains(&command.action) {
            let found = self.state.actions.len() + 1;
            size::check("the total number of actions", found, MAX_ACTIONS)?;
            self.state.actions.insert(command.action.clone());
        }
        Ok(())
    }
}
