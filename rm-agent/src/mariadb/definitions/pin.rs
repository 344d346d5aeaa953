//! Spares the branches on a busy table the reading of its definition.
//!
//! A transaction of the agent's takes the table's metadata lock, reads the definition once, and
//! stays open for [`PINNED_FOR`]. To DDL, it is one more short transaction to wait for.

use std::{collections::HashMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use sqlx::{MySqlConnection, MySqlPool};

use crate::{
    at::{mysql::quote_qualified, table::Table},
    clock,
    engine::tables::own_tables::answered,
    limits::{PIN_AFTER, PINNED_FOR},
    mariadb::{
        catalog::fingerprint::{self, Fingerprint, Fingerprints},
        connection::PooledConnection,
        session::send,
    },
};

pub(super) struct Pins {
    pool: MySqlPool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The pinned tables, and until when the server keeps them so.
    pinned: Option<(Fingerprints, Instant)>,
    demand: HashMap<Arc<str>, Demand>,
    is_running: bool,
}

/// A series of branches on one table, each of which came soon after the one before.
struct Demand {
    table: Arc<Table>,
    branches: u32,
    last: Instant,
}

impl Pins {
    pub(super) fn new(pool: MySqlPool) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self { pool, state })
    }

    /// The table's fingerprint, if it is pinned. Frequent calls get it pinned.
    pub(super) fn fingerprint(self: &Arc<Self>, table: &Arc<Table>) -> Option<Fingerprint> {
        let (mut state, now) = (self.state.lock(), clock::now());
        let recent = state
            .demand
            .get(&table.name)
            .filter(|demand| now < demand.last + PINNED_FOR);
        let branches = recent.map_or(1, |demand| demand.branches.saturating_add(1));
        let demand = Demand {
            table: Arc::clone(table),
            branches,
            last: now,
        };
        state.demand.insert(Arc::clone(&table.name), demand);
        if branches >= PIN_AFTER && !std::mem::replace(&mut state.is_running, true) {
            tokio::spawn(Arc::clone(self).run());
        }
        let (pinned, _) = state.pinned.as_ref().filter(|(_, until)| now < *until)?;
        pinned.get(&table.name).cloned()
    }

    async fn run(self: Arc<Self>) {
        if let Err(error) = self.pin_while_busy().await {
            tracing::debug!(%error, "cannot pin the definitions of busy tables");
        }
        *self.state.lock() = State::default();
    }

    async fn pin_while_busy(&self) -> Result<(), sqlx::Error> {
        let mut pooled = PooledConnection::new(self.pool.acquire().await?);
        pooled.mark_dirty();
        loop {
            let tables = self.busy_tables();
            if tables.is_empty() {
                pooled.clean();
                return Ok(());
            }
            answered(self.pin(pooled.get(), &tables)).await?;
        }
    }

    fn busy_tables(&self) -> Vec<Arc<Table>> {
        let (mut state, now) = (self.state.lock(), clock::now());
        state
            .demand
            .retain(|_, demand| now < demand.last + PINNED_FOR);
        let busy = state
            .demand
            .values()
            .filter(|demand| demand.branches >= PIN_AFTER);
        busy.map(|demand| Arc::clone(&demand.table)).collect()
    }

    async fn pin(
        &self,
        connection: &mut MySqlConnection,
        tables: &[Arc<Table>],
    ) -> Result<(), sqlx::Error> {
        // A wait for DDL on one table must not hold up DDL on the others for long.
        let mut begin = "SET SESSION lock_wait_timeout = 1; START TRANSACTION".to_owned();
        for table in tables {
            begin += &format!(
                "; SELECT 1 FROM {} LIMIT 0",
                quote_qualified(&table.schema, &table.name)
            );
        }
        send(connection, begin).await?;
        let pinned = fingerprint::read(connection, tables).await?;
        self.state.lock().pinned = Some((pinned, clock::now() + PINNED_FOR));
        // The server does the waiting. So it releases the locks even if this process hangs, and
        // responds at once if the transaction is killed.
        let ended = send(
            connection,
            format!("DO SLEEP({}); COMMIT", PINNED_FOR.as_secs_f64()),
        )
        .await;
        self.state.lock().pinned = None;
        ended.map(drop)
    }
}
