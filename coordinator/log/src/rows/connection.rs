//! A connection to the store that is replaced after every error.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::tables::{Store, StoreError, Tables};

pub(super) struct Connection {
    store: Arc<dyn Store>,
    timeout: Duration,
    tables: Option<Box<dyn Tables>>,
}

impl Connection {
    pub(super) fn new(store: &Arc<dyn Store>, timeout: Duration) -> Self {
        Self {
            store: Arc::clone(store),
            timeout,
            tables: None,
        }
    }

    /// Runs one statement, with `borrowed` as its argument. The connection is kept only after a
    /// success: a former primary stays reachable and refuses writes, while its name already points
    /// to the new one.
    pub(super) async fn with<A: ?Sized, T>(
        &mut self,
        borrowed: &A,
        statement: impl for<'a> FnOnce(
            &'a mut dyn Tables,
            &'a A,
        ) -> BoxFuture<'a, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let limit = self.timeout;
        let silent = |_| StoreError::outage(format!("it has not responded for {limit:.1?}"));
        let mut tables = match self.tables.take() {
            Some(tables) => tables,
            None => timeout(limit, self.store.connect())
                .await
                .map_err(silent)??,
        };
        let result = timeout(limit, statement(tables.as_mut(), borrowed)).await;
        let result = result.map_err(silent)??;
        self.tables = Some(tables);
        Ok(result)
    }

    /// Like [`Connection::with`], for a statement that borrows nothing.
    pub(super) async fn run<T>(
        &mut self,
        statement: impl for<'a> FnOnce(&'a mut dyn Tables) -> BoxFuture<'a, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.with(&(), |tables, ()| statement(tables)).await
    }
}
