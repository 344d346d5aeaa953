//! The commands on a client's prepared statements.

use accede_proxy_wire::{
    limits::MAX_STATEMENT_BYTES,
    mysql::{Error, Malformed, Prepared, Shape, codes, command},
};
use bytes::{Buf as _, Bytes};

use super::{
    Scope, Session,
    statement::{self, Request},
};
use crate::mysql::{
    Served,
    classify::{Kind, first_word},
    failure::Failure,
};

/// The id by which MariaDB's drivers execute the statement that they have just asked to prepare.
const LAST_PREPARED: u32 = u32::MAX;

impl Session<'_> {
    pub(super) async fn execute(&mut self, execute: Bytes) -> Result<(), Failure> {
        let (id, statement) = self.statement_of(&execute)?;
        let mut request = Request::execution(id, statement.sql.clone(), execute.clone());
        let result = self.statement(&mut request).await;
        if let (false, Some(statement)) = (request.is_sent, self.prepared.get_mut(&id)) {
            let has_forwarded_data = statement.has_forwarded_data;
            statement.skip(&execute);
            if has_forwarded_data {
                let reset = [&[command::STMT_RESET][..], &id.to_le_bytes()].concat();
                self.server.request(&reset).await?;
            }
        }
        result
    }

    pub(super) async fn prepare(&mut self, mut request: Bytes) -> Result<(), Failure> {
        // A copy, so that the text does not keep the connection's whole buffer alive.
        let sql = Bytes::copy_from_slice(&request[1..]);
        self.announce(&sql).await?;
        // The statement may use Accede's tables, which `accede dev` creates for the first branch.
        if matches!(self.shared.served, Served::Many(_)) && self.scope.xid().is_some() {
            self.lend().await?;
        }
        // The server knows no `accede.xid`, but the client needs a statement's id.
        match statement::own_kind(&sql) {
            Some(Kind::SetScope(scope)) => request = scope.map(|_| Bytes::from("\x16DO 0"))?,
            Some(Kind::SetReads(wait)) => request = wait.map(|_| Bytes::from("\x16DO 0"))?,
            Some(_) => {
                return Err(Error::own(codes::NOT_PREPARABLE, "send this SHOW as text").into());
            }
            // The server would reject it for being in a read-only transaction.
            None if Kind::of_word(first_word(&sql)) == Kind::Write => {
                self.check_not_aborted()?;
                self.is_writing = true;
                if self.scope.xid().is_some() {
                    // The agent reports the lost write if the server cannot prepare it.
                    self.lend().await?;
                }
            }
            None => {}
        }
        if let Some((id, parameters)) = self.relay(&request, 0).await?.prepared {
            self.prepared.insert(id, Prepared::new(sql, parameters));
            self.last_prepared = Some(id);
        }
        Ok(())
    }

    /// Sends an execution of the client's statement, or of the text that substitutes for it.
    pub(super) async fn send_execution(
        &mut self,
        execute: &Bytes,
        substitute: Option<String>,
    ) -> Result<Shape, Failure> {
        let Some(text) = substitute else {
            let (id, statement) = self.statement_of(execute)?;
            let mut commands = statement.for_server(id, execute)?;
            let execute = commands.pop().ok_or(Malformed)?;
            for long_data in commands {
                self.server.start(&long_data).await?;
            }
            return self.send_command(&execute).await;
        };
        let prepare = [&[command::STMT_PREPARE], text.as_bytes()].concat();
        let parts = self.server.request(&prepare).await?;
        let id = parts.first().and_then(|(_, packet)| packet.get(1..5));
        let id = id.ok_or(Malformed)?.get_u32_le();
        let sent = match self.statement_of(execute)?.1.for_substitute(id, execute) {
            Ok(execute) => self.send_command(&execute).await,
            Err(error) => Err(error.into()),
        };
        self.server.close_statement(id).await?;
        sent
    }

    /// The prepared statement that a command names.
    pub(super) fn statement_of(&mut self, request: &[u8]) -> Result<(u32, &mut Prepared), Error> {
        let id = match request.get(1..5).ok_or(Malformed)?.get_u32_le() {
            LAST_PREPARED => self.last_prepared,
            id => Some(id),
        };
        let found = id.and_then(|id| Some((id, self.prepared.get_mut(&id)?)));
        found.ok_or_else(|| {
            Error::own(
                codes::UNKNOWN_STATEMENT,
                "the prepared statement is unknown",
            )
        })
    }

    /// Relays a command that names a prepared statement. An unknown id may be one of the agent's.
    pub(super) async fn on_statement(&mut self, verb: u8, request: &[u8]) -> Result<(), Failure> {
        let (id, statement) = match self.statement_of(request) {
            Err(_) if verb == command::STMT_CLOSE => return Ok(()),
            found => found?,
        };
        match verb {
            command::STMT_CLOSE => drop(self.prepared.remove(&id)),
            command::STMT_RESET => statement.reset(),
            _ => {}
        }
        let request = [&[verb][..], &id.to_le_bytes(), &request[5..]].concat();
        self.relay(&request, 0).await.map(drop)
    }

    /// Long data has no response, so its errors wait for the execution.
    pub(super) async fn long_data(
        &mut self,
        first: &[u8],
        whole: Option<Bytes>,
    ) -> Result<(), Failure> {
        let is_plain = self.scope == Scope::Plain;
        let held: usize = self.prepared.values().map(Prepared::held_bytes).sum();
        let Ok((id, statement)) = self.statement_of(first) else {
            return Ok(());
        };
        let whole = whole.map(|whole| {
            if whole[1..5] == id.to_le_bytes() {
                whole
            } else {
                [&whole[..1], &id.to_le_bytes(), &whole[5..]]
                    .concat()
                    .into()
            }
        });
        match whole {
            Some(whole) if is_plain => {
                statement.has_forwarded_data = true;
                self.server.start(&whole).await?;
            }
            // The limit is for the whole session, which can have thousands of statements.
            whole => statement.hold(whole.filter(|_| held <= MAX_STATEMENT_BYTES)),
        }
        Ok(())
    }
}
