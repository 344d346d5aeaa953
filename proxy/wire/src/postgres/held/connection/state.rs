//! Answers a client's question for its [`State`].

use bytes::Bytes;

use super::{Connection, Place, Step, local::Status, pipeline::Effect};
use crate::{
    State,
    postgres::{
        held::{Access, Host, Kind, Part, Sql},
        message::backend,
        state::{self, COLUMN, QUERY, QUESTION, TAG},
    },
};

impl<H: Host> Connection<'_, H> {
    /// Splits a client's text into its statements.
    pub(super) fn split(&self, text: &Bytes) -> Vec<Part> {
        if !state::is_question(text) {
            return self.host.split(text);
        }
        vec![Part::whole(Sql {
            kind: Kind::ShowState,
            ..Sql::default()
        })]
    }

    /// Describes the rows of a control statement.
    pub(super) fn describe_control(&mut self, sql: &Sql) {
        match sql.kind {
            Kind::ShowState => self.reply(backend::ROW_DESCRIPTION, COLUMN, Effect::None),
            _ => self.reply(backend::NO_DATA, &[], Effect::None),
        }
    }

    /// Leaves the local transaction where it is, so this never waits for a turn.
    pub(super) async fn show_state(&mut self) -> Step {
        self.settle().await?;
        let local = &self.local;
        let row = match (local.status, local.place) {
            (Status::Idle, _) => state::row(State::Idle.name()),
            (status, _) if status == Status::Failed || local.lost.is_some() => {
                state::row(State::Failed.name())
            }
            // The query takes a snapshot, after which the isolation level cannot be set.
            (_, Some(place)) if local.access > Access::None => {
                self.switch(place).await?;
                let is_at_peer = matches!(place, Place::Peer(_));
                self.servers
                    .send_command(if is_at_peer { QUESTION } else { QUERY }, Effect::None);
                self.settle().await?;
                state::row(&self.batch.row.concat())
            }
            _ => state::row(State::Read.name()),
        };
        self.reply(backend::DATA_ROW, &row, Effect::None);
        self.reply(backend::COMMAND_COMPLETE, TAG, Effect::None);
        Ok(())
    }
}
