//! A client's prepared statements and portals, which follow it from one server to another.

use std::{collections::HashMap, sync::Arc};

use super::work::Run;
use crate::{
    ErrorResponse, limits,
    postgres::{
        codes,
        held::{
            Sql,
            server::{Name, Prepared},
        },
        names::significant,
    },
};

/// What a client's portal runs.
#[derive(Clone, Debug)]
pub(super) enum Portal {
    /// A control statement, which no server has seen yet.
    Control(Arc<Sql>),
    /// Another statement, and the prepared statement that it was bound from.
    Work(Run, Option<Arc<Prepared>>),
}

#[derive(Debug, Default)]
pub(super) struct Statements {
    prepared: HashMap<Name, Arc<Prepared>>,
    pub(super) portals: HashMap<Name, Portal>,
}

impl Statements {
    pub(super) fn get(&self, name: &[u8]) -> Option<&Arc<Prepared>> {
        self.prepared.get(significant(name))
    }

    /// The text of a prepared statement. The server will refuse a name that it does not know.
    pub(super) fn sql_of(&self, name: &[u8]) -> Arc<Sql> {
        let sql = self.get(name).map(|prepared| Arc::clone(&prepared.sql));
        sql.unwrap_or_default()
    }

    /// Checks that the client may prepare a statement with this name.
    pub(super) fn check_new(&self, name: &[u8]) -> Result<(), ErrorResponse> {
        if !name.is_empty() && self.prepared.contains_key(name) {
            let message = format!(
                "prepared statement {:?} already exists",
                String::from_utf8_lossy(name)
            );
            return Err(ErrorResponse::new(codes::DUPLICATE_STATEMENT, &message));
        }
        if self.prepared.len() >= limits::MAX_NAMES {
            let message = format!(
                "this connection has {} prepared statements; close those that it no longer needs",
                limits::MAX_NAMES
            );
            return Err(ErrorResponse::new(codes::PROGRAM_LIMIT_EXCEEDED, &message));
        }
        Ok(())
    }

    /// Gives a name to a statement or to none, and returns the statement that had it.
    pub(super) fn replace(
        &mut self,
        name: &[u8],
        prepared: Option<Arc<Prepared>>,
    ) -> Option<Arc<Prepared>> {
        match prepared {
            Some(prepared) => self.prepared.insert(name.into(), prepared),
            None => self.prepared.remove(name),
        }
    }

    /// The names that DEALLOCATE ALL frees.
    pub(super) fn names(&self) -> Vec<Name> {
        let names = self.prepared.keys().filter(|name| !name.is_empty());
        names.cloned().collect()
    }

    /// Forgets the unnamed statement and portal, which a Query destroys.
    pub(super) fn forget_unnamed(&mut self) {
        self.prepared.remove(&b""[..]);
        self.portals.remove(&b""[..]);
    }
}
