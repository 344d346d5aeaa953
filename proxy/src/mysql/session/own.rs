//! Answers the statements about `accede.xid`, `accede.reads` and `accede.state`, which the server does not know.

use accede_proxy_wire::{Scope, State, mysql::answer::Correction};
use accede_rm_agent::proxied::mysql::Reader;

use super::{Session, statement::Request};
use crate::mysql::{classify::Kind, failure::Failure, link::query_command};

impl Session<'_> {
    pub(super) async fn answer_own(
        &mut self,
        kind: Kind,
        request: &Request,
    ) -> Result<(), Failure> {
        let (name, value) = match (kind, self.scope) {
            (Kind::SetScope(scope), _) => {
                self.set_scope(scope?).await?;
                self.reader = Reader::default();
                return self.answer(&[], Correction::default(), request).await;
            }
            (Kind::SetReads(wait), _) => {
                self.reader = Reader::of_client(wait?);
                return self.answer(&[], Correction::default(), request).await;
            }
            (Kind::ShowState, _) => ("state", self.state().await?.name().to_owned()),
            (_, Scope::Plain) => ("xid", String::new()),
            (_, Scope::Global(xid)) => ("xid", xid.to_string()),
            (_, Scope::Local) => ("xid", "local".to_owned()),
            (_, Scope::Closed) => ("xid", "closed".to_owned()),
        };
        let query = query_command(&format!("SELECT '{value}' AS `accede.{name}` LIMIT 1"));
        self.row_count.overwrite();
        self.relay(&query, 0).await.map(drop)
    }

    async fn state(&mut self) -> Result<State, Failure> {
        let is_open = self.server.is_in_transaction().await?;
        let failure = self.lender.as_ref().and_then(|it| it.loan.failure());
        Ok(match () {
            () if self.aborted.is_some() || failure.is_some() => State::Failed,
            () if self.has_written() || is_open && self.has_plain_work => State::Written,
            () if self.has_branch() => State::Locked,
            () if is_open => State::Read,
            () => State::Idle,
        })
    }
}
