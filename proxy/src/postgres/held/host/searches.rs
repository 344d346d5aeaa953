//! Lets a client's statements learn from the coordinator which rows the held sessions of all proxies hide.

use std::{future::pending, sync::atomic::Ordering, time::Instant};

use accede_proto::{
    Xid,
    rows::{Footprint, Hider, Hiders, Proof},
    v1::RowSet,
};
use accede_proxy_wire::{
    ErrorResponse,
    postgres::{
        codes,
        held::{Bound, Host as _, SearchWait, Searches},
    },
};

use super::{ClientHost, Holding, canceled};
use crate::{clock, sqlstate};

impl ClientHost<'_> {
    fn holding_of(&self, xid: Option<Xid>) -> Option<&Holding> {
        self.holding.as_deref().filter(|it| Some(it.xid) == xid)
    }

    /// Without the coordinator, only the server's locks tell who has written these tables.
    async fn writers_of_tables(&self, rows: &[RowSet]) -> Hiders {
        let (undecided, mut list) = (self.undecided(clock::now()).await, Vec::new());
        for (table, writers) in undecided.iter() {
            let is_searched =
                |it: &RowSet| it.table.is_empty() || it.table.eq_ignore_ascii_case(table);
            let writers = writers.iter().filter(|_| rows.iter().any(is_searched));
            list.extend(writers.map(|&xid| Hider {
                xid,
                table: table.clone(),
                was_hidden: false,
                has_committed: false,
                is_visible: false,
                is_assumed: true,
            }));
        }
        Hiders {
            list,
            is_incomplete: true,
            ..Hiders::default()
        }
    }
}

impl Searches for ClientHost<'_> {
    async fn footprint(&self, statement: Bound<'_>) -> Footprint {
        // Without an agent, no session is held, and nothing would close the connections that read the catalog.
        if !self.is_own_database || !self.shared.is_attached.load(Ordering::Relaxed) {
            return Footprint::default();
        }
        let branches = self.shared.branches();
        (branches.footprint(statement.text, statement.parameters, &self.role)).await
    }

    async fn present_hiders(&self, xid: Option<Xid>, rows: &[RowSet], proofs: &[Proof]) -> Hiders {
        match self
            .shared
            .branches()
            .present_hiders(xid, rows, proofs)
            .await
        {
            Some(hiders) => hiders,
            None => Box::pin(self.writers_of_tables(rows)).await,
        }
    }

    async fn hiders(&self, rows: &[RowSet], since: Instant) -> Hiders {
        match self.shared.branches().hiders(rows, since).await {
            Some(hiders) => hiders,
            None => Box::pin(self.writers_of_tables(rows)).await,
        }
    }

    async fn await_hiders(&self, wait: SearchWait<'_>) -> Result<Option<Xid>, ErrorResponse> {
        let branches = self.shared.branches();
        let failure = async {
            match self.holding_of(wait.xid) {
                Some(holding) => holding.failure().await.0,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            error = failure => Err(error),
            () = canceled(self.cancelable.as_ref()) => {
                let message = "the statement was canceled while it waited for undecided rows";
                Err(ErrorResponse::new(codes::QUERY_CANCELED, message))
            }
            waited = branches.await_hiders((wait.xid, self.own_pid), wait.hiders, wait.limit) => {
                waited.map_err(|error| sqlstate::for_client(&error))
            }
        }
    }

    async fn report_hidden(&self, rows: Vec<RowSet>) -> Result<(), ErrorResponse> {
        let holding = self.holding.as_ref().expect("a local commit has the turn");
        let (branches, patience) = (self.shared.branches(), self.holder.config.max_hold);
        tokio::select! {
            biased;
            (error, _) = holding.failure() => Err(error),
            reported = branches.report_hidden(holding.xid, rows, patience) => reported.map_err(|error| {
                let message = format!(
                    "the coordinator has not confirmed a local commit, so the global transaction rolls back: {error}"
                );
                ErrorResponse::new(codes::TRANSACTION_ROLLBACK, &message)
            }),
        }
    }

    async fn note_duplicate(&self, (xid, rows): (Xid, Vec<RowSet>), error: &ErrorResponse) {
        if let Some(holding) = self.holding_of(Some(xid)) {
            let (branches, detail) = (
                self.shared.branches(),
                error.field(b'D').unwrap_or_default(),
            );
            branches
                .note_duplicate((xid, holding.began), rows, detail)
                .await;
        }
    }
}
