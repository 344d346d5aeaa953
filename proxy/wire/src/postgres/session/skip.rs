//! Runs a statement with SKIP LOCKED in a form that skips undecided rows too.
//!
//! Those rows differ from one run to the next. So the client's prepared statement stays as it is, and
//! each Bind goes to a statement that the proxy has just prepared.

use bytes::Bytes;

use super::{Session, Status, output::NAME};
use crate::{
    ErrorResponse, Rules, Scope, Statement,
    postgres::{
        message::{Header, frontend, string},
        queue::Owner,
    },
};

/// The state of the client's next message, if that starts a statement with SKIP LOCKED.
#[derive(Debug)]
pub(super) enum Skip {
    None,
    /// The message is held back until this text has been rewritten.
    Wanted(Bytes),
    Rewritten(Result<Option<String>, ErrorResponse>),
}

/// What becomes of a message.
pub(super) enum Rewrite {
    Unchanged,
    Pending,
    Failed(ErrorResponse),
    To { sql: String, types: Bytes },
}

impl<R: Rules> Session<R> {
    /// Returns the text of a held-back statement with SKIP LOCKED. The caller must answer with
    /// [`rewrite`](Self::rewrite) before it advances the session.
    pub fn rewrite_wanted(&self) -> Option<Bytes> {
        match &self.skip {
            Skip::Wanted(sql) => Some(sql.clone()),
            Skip::None | Skip::Rewritten(_) => None,
        }
    }

    /// Lets that statement run with another text or with its own, or fails it.
    pub fn rewrite(&mut self, sql: Result<Option<String>, ErrorResponse>) {
        self.skip = Skip::Rewritten(sql);
    }

    pub(super) fn take_rewrite(&mut self, header: Header, statement: &Statement) -> Rewrite {
        let search = match statement {
            Statement::Search(search) if search.skips_locked() => search,
            _ => return Rewrite::Unchanged,
        };
        let skip = std::mem::replace(&mut self.skip, Skip::None);
        let is_due = matches!(header.tag, frontend::QUERY | frontend::BIND)
            && matches!(self.scope(), Scope::Global(_) | Scope::Local)
            && self.rules.is_captured()
            && self.transaction.status != Status::Failed
            && header.size() <= self.io.from_client.len();
        match skip {
            _ if !is_due => Rewrite::Unchanged,
            Skip::None | Skip::Wanted(_) => {
                self.skip = Skip::Wanted(Bytes::copy_from_slice(search.sql()));
                Rewrite::Pending
            }
            Skip::Rewritten(Ok(None)) => Rewrite::Unchanged,
            Skip::Rewritten(Ok(Some(sql))) => Rewrite::To {
                sql,
                types: search.types.clone(),
            },
            Skip::Rewritten(Err(error)) => Rewrite::Failed(error),
        }
    }

    /// Sends the client's Query or Bind for the new text, if there is one. Returns whether it did.
    pub(super) fn send_rewritten(&mut self, header: Header, rewrite: &Rewrite) -> bool {
        let Rewrite::To { sql, types } = rewrite else {
            return false;
        };
        if header.tag == frontend::QUERY {
            self.send(header.tag, &[sql.as_bytes(), b"\0"]);
            return true;
        }
        let bind = header.body(&self.io.from_client, header.length);
        let bind = bind.unwrap_or_default().to_vec();
        let (portal, rest) = string(&bind);
        let (name, parameters) = string(rest);
        let owner = Owner::Ahead { of_query: false };
        // This fails as the Bind would if the client's statement is gone, or if a migration has
        // changed the columns that the client expects.
        self.request(frontend::DESCRIBE, &[b"S", name, b"\0"], &owner);
        self.send_parse(NAME, (sql.as_bytes(), types), &owner);
        self.send(header.tag, &[portal, b"\0", NAME, parameters]);
        true
    }
}
