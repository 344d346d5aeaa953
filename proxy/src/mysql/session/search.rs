//! Relays a query, once the agent has reviewed its search. The server has taken its snapshot
//! when the first row arrives, so no more than that is held back.

use accede_proxy_wire::mysql::{Part, Response, Shape};
use bytes::Buf as _;

use super::{Session, branch::lend, statement::Request};
use crate::mysql::{classify::Kind, failure::Failure};

/// The isolation level that a client has set for a single transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnLevel {
    pub(super) repeats_reads: bool,
    /// That transaction has begun.
    is_used: bool,
}

impl Session<'_> {
    /// Relays a statement that neither writes nor locks.
    pub(super) async fn read(
        &mut self,
        sql: &str,
        request: &mut Request,
    ) -> Result<Response, Failure> {
        let parameters = self.parameters(request).unwrap_or_default();
        let statement = request.id.and_then(|id| self.prepared.get(&id));
        // The first run uses up the values that were sent in advance.
        let may_repeat = statement.is_none_or(|statement| !statement.has_long_data());
        let work = self.work(sql, parameters.as_deref()).await?;
        let is_open = work.is_in_transaction || !work.autocommits;
        let is_search = lend!(self, loan => async {
            loan.before_read(work).await?;
            loan.before_search(work, may_repeat).await
        });
        if !self.settle(is_search, is_open).await? {
            return self.pass(request).await;
        }
        loop {
            self.lender
                .as_mut()
                .expect("`lend` was called")
                .loan
                .begin_search();
            let shape = self.send_request(request).await?;
            let must_repeat = match self.first_outcome(shape).await? {
                Part::Error => Ok(false),
                _ => lend!(self, loan => loan.review_search(may_repeat)),
            };
            if let Ok(false) = must_repeat {
                return self.relay_outcome(shape, request.added).await;
            }
            self.discard_response(shape).await?;
            self.settle(must_repeat, is_open).await?;
        }
    }

    async fn first_outcome(&mut self, shape: Shape) -> Result<Part, Failure> {
        let response = self.server.response(shape);
        loop {
            let (client, server) = (&mut *self.client, &mut self.server.link);
            if let Some(outcome) = response.first_outcome(&server.input) {
                return Ok(outcome);
            }
            tokio::select! {
                biased;
                filled = server.fill() => filled?,
                filled = client.fill(), if client.input.is_empty() => filled?,
            }
        }
    }

    async fn discard_response(&mut self, shape: Shape) -> Result<(), Failure> {
        let mut response = self.server.response(shape);
        while !response.is_done() {
            let server = &mut self.server.link;
            match response.scan(&mut server.input, &mut 0, 0)? {
                0 => server.fill().await?,
                seen => server.input.advance(seen),
            }
        }
        self.server.note(&response);
        Ok(())
    }

    /// Precedes each statement, and follows the isolation level that is set for a single transaction.
    pub(super) fn note_isolation(&mut self, kind: &Kind, sql: &[u8]) {
        match kind {
            Kind::Commit { .. } | Kind::Rollback | Kind::Other(_) => self.own_level = None,
            Kind::Begin if self.own_level.is_some_and(|level| level.is_used) => {
                self.own_level = None
            }
            Kind::Begin | Kind::Query | Kind::Write => {
                self.own_level
                    .iter_mut()
                    .for_each(|level| level.is_used = true);
            }
            Kind::Set(_) => {
                let text = String::from_utf8_lossy(sql).to_ascii_lowercase();
                let words = Vec::from_iter(text.split_whitespace());
                if words.windows(2).any(|pair| pair == ["set", "transaction"])
                    && words.contains(&"isolation")
                {
                    self.own_level = Some(OwnLevel {
                        repeats_reads: words.contains(&"repeatable"),
                        is_used: false,
                    });
                }
            }
            _ => {}
        }
    }
}
