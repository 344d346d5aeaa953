//! Remembers what each prepared statement and portal does.
//!
//! A Parse, Bind or Close may fail or be skipped, so its change becomes permanent only when the
//! server confirms it. An unknown name is treated as [`Statement::Work`], which is the safe
//! default.

use std::collections::{HashMap, VecDeque};

use crate::{
    ErrorResponse, Statement, limits,
    postgres::{codes, message::string},
};

/// PostgreSQL truncates the names of prepared statements and portals to this length.
const NAME_BYTES: usize = 63;

/// Whether a name belongs to a prepared statement or a portal, which have separate namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Space {
    Prepared,
    Portal,
}

#[derive(Debug, Default)]
pub(crate) struct Names {
    /// The names that the server has confirmed, with one map for each [`Space`].
    confirmed: [HashMap<Box<[u8]>, Statement>; 2],
    /// The texts and parameter types of the confirmed prepared statements, as far as they are known.
    texts: HashMap<Box<[u8]>, Box<[u8]>>,
    unconfirmed: VecDeque<Change>,
}

pub(crate) fn significant(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES)]
}

impl Names {
    fn find(&self, space: Space, name: &[u8]) -> Option<&Statement> {
        let name = significant(name);
        match self.last_change(space, name) {
            Some(change) => Some(&change.to),
            None => self.confirmed[space as usize].get(name),
        }
    }

    fn last_change(&self, space: Space, name: &[u8]) -> Option<&Change> {
        let mut newest_first = self.unconfirmed.iter().rev();
        newest_first.find(|change| change.space == space && *change.name == *name)
    }

    /// The text and the parameter types of a prepared statement, if they are known.
    pub(crate) fn text_and_types(&self, name: &[u8]) -> Option<(&[u8], &[u8])> {
        let name = significant(name);
        let known = match self.last_change(Space::Prepared, name) {
            Some(change) => change.text.as_deref(),
            None => self.texts.get(name).map(Box::as_ref),
        };
        known.map(string)
    }

    /// Like [`change`](Self::change), for a Parse that ends with this text and its parameter types.
    pub(crate) fn prepare(
        &self,
        name: &[u8],
        to: &Statement,
        text: Option<&[u8]>,
    ) -> Option<Change> {
        // Without its text, a query would wait for all undecided rows.
        let most = match to {
            Statement::Write | Statement::LabeledWrite(_) => limits::HEAD_BYTES,
            _ => limits::KEPT_QUERY_BYTES,
        };
        let fits = |text: &&[u8]| text.len() <= most && self.texts.len() < limits::MAX_NAMES;
        let change = self.change(Space::Prepared, name, to);
        let Some(text) = text.filter(fits) else {
            return change;
        };
        Some(Change {
            text: Some(text.into()),
            ..change.unwrap_or_else(|| Change::new(Space::Prepared, name, Statement::Work))
        })
    }

    pub(crate) fn get(&self, space: Space, name: &[u8]) -> Statement {
        self.find(space, name).cloned().unwrap_or_default()
    }

    /// Returns the change that makes a prepared statement's or portal's name refer to this
    /// statement. Returns `None` for a new name of ordinary work, which unknown names are assumed
    /// to be.
    pub(crate) fn change(&self, space: Space, name: &[u8], to: &Statement) -> Option<Change> {
        let is_full = self.confirmed[space as usize].len() >= limits::MAX_NAMES;
        let to = match to {
            Statement::Search(_) | Statement::Read | Statement::LabeledWrite(_) if is_full => {
                &Statement::Work
            }
            _ => to,
        };
        let is_change = *to != Statement::Work
            || self.find(space, name).is_some()
            || space == Space::Prepared && self.text_and_types(name).is_some();
        is_change.then(|| Change::new(space, name, to.clone()))
    }

    /// Tentatively records the name that a sent Parse, Bind or Close changes.
    /// [`confirm`](Self::confirm) or [`discard`](Self::discard) follows, in the order of the
    /// messages.
    pub(crate) fn propose(&mut self, change: Change) -> Result<(), ErrorResponse> {
        let is_full = self.confirmed[change.space as usize].len() >= limits::MAX_NAMES;
        if is_full && change.to != Statement::Work {
            let message = format!(
                "this connection has more than {} prepared utility statements; close those that \
                 it no longer needs",
                limits::MAX_NAMES
            );
            return Err(ErrorResponse::fatal(
                codes::PROGRAM_LIMIT_EXCEEDED,
                &message,
            ));
        }
        self.unconfirmed.push_back(change);
        Ok(())
    }

    pub(crate) fn confirm(&mut self) {
        let Some(Change {
            space,
            name,
            to,
            text,
        }) = self.unconfirmed.pop_front()
        else {
            return;
        };
        match text {
            Some(text) => drop(self.texts.insert(name.clone(), text)),
            None if space == Space::Prepared => drop(self.texts.remove(&name)),
            None => {}
        }
        match to {
            Statement::Work => self.confirmed[space as usize].remove(&name),
            statement => self.confirmed[space as usize].insert(name, statement),
        };
    }

    pub(crate) fn discard(&mut self) {
        self.unconfirmed.pop_front();
    }

    /// Applies a DEALLOCATE of one statement, or of all but the unnamed one.
    pub(crate) fn deallocate(&mut self, name: Option<&[u8]>) {
        let prepared = &mut self.confirmed[Space::Prepared as usize];
        match name {
            Some(name) => {
                prepared.remove(significant(name));
                self.texts.remove(significant(name));
            }
            None => {
                prepared.retain(|name, _| name.is_empty());
                self.texts.retain(|name, _| name.is_empty());
            }
        }
    }

    /// Forgets all portals, which end with their transaction.
    pub(crate) fn end_transaction(&mut self) {
        self.confirmed[Space::Portal as usize].clear();
    }
}

/// The name of a prepared statement or portal, and the statement that the name will refer to.
#[derive(Debug)]
pub(crate) struct Change {
    space: Space,
    name: Box<[u8]>,
    to: Statement,
    text: Option<Box<[u8]>>,
}

impl Change {
    fn new(space: Space, name: &[u8], to: Statement) -> Self {
        Self {
            space,
            name: significant(name).into(),
            to,
            text: None,
        }
    }
}
