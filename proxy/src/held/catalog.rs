//! Reads what the database's functions and constraints do, and keeps that up to date.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proxy_wire::{
    ErrorResponse, Rows,
    held::{Argument, Catalog, Server},
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    classify::Markers,
    link::{self, Link},
    pool::Pool,
};
use crate::{
    clock,
    sqlstate::server_lost,
    upstream::{CONNECT_TIMEOUT, Upstream},
};

/// How long a function that was replaced, or a constraint that was altered, can go unnoticed.
const MAX_AGE: Duration = Duration::from_secs(5);

/// Prepares a query whose result changes when a function or a constraint is created.
const PREPARE_NEWEST: &str = "SET client_encoding = UTF8; PREPARE newest AS
    SELECT (SELECT max(oid) FROM pg_catalog.pg_proc), (SELECT max(oid) FROM pg_catalog.pg_constraint)";

/// A first row about the constraints, and then the name and body of each function of interest.
const READ: &str = r"
    SELECT EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE condeferrable AND NOT condeferred);
    SELECT proname, body FROM (
      SELECT proname, CASE WHEN prosrc = '' THEN pg_catalog.pg_get_functiondef(oid) ELSE prosrc END AS body
      FROM pg_catalog.pg_proc WHERE oid >= 16384 AND prokind IN ('f', 'p')
        AND pronamespace IS DISTINCT FROM pg_catalog.to_regnamespace('accede_capture')) f
    WHERE body ~* 'set_config|advisory_|notify|\m(re)?set\s'";

#[derive(Default)]
pub(super) struct Catalogs {
    current: Mutex<Arc<Catalog>>,
    reader: tokio::sync::Mutex<Option<Reader>>,
}

struct Reader {
    server: Server<Link>,
    newest: Rows,
    read: Instant,
    /// When the last check was sent.
    checked: Instant,
}

impl Catalogs {
    pub(super) fn current(&self) -> Arc<Catalog> {
        Arc::clone(&self.current.lock())
    }

    /// Makes sure that the catalog has every function and constraint that was created before this
    /// call. Concurrent calls share one query.
    pub(super) async fn refresh(
        &self,
        pool: &Pool,
        upstream: &Upstream,
    ) -> Result<(), ErrorResponse> {
        let asked = clock::now();
        let refresh = async {
            let mut slot = self.reader.lock().await;
            if slot.as_ref().is_some_and(|reader| reader.checked > asked) {
                return Ok(());
            }
            // The reader leaves its slot while it is used, so that an interrupted query drops it.
            if let Some(mut reader) = slot.take()
                && self.check(&mut reader).await.is_ok()
            {
                *slot = Some(reader);
                return Ok(());
            }
            let mut server = pool.open(upstream).await?;
            link::ask(&mut server, PREPARE_NEWEST).await?;
            let mut reader = Reader {
                server,
                newest: Rows::new(),
                read: asked,
                checked: asked,
            };
            self.check(&mut reader).await?;
            *slot = Some(reader);
            Ok(())
        };
        timeout(CONNECT_TIMEOUT, refresh)
            .await
            .map_err(|_| server_lost())?
    }

    async fn check(&self, reader: &mut Reader) -> Result<(), ErrorResponse> {
        let now = clock::now();
        let newest = link::ask(&mut reader.server, "EXECUTE newest").await?;
        if newest != reader.newest || now - reader.read > MAX_AGE {
            let rows = link::ask(&mut reader.server, READ).await?;
            *self.current.lock() = Arc::new(from_rows(&rows));
            (reader.newest, reader.read) = (newest, now);
        }
        reader.checked = now;
        Ok(())
    }
}

fn from_rows(rows: &Rows) -> Catalog {
    let mut catalog = Catalog::default();
    for row in rows {
        let [name, body] = &row[..] else {
            catalog.has_immediate_constraints = *row != ["f"];
            continue;
        };
        let markers = Markers::of_body(body);
        if markers.advisory.is_some() {
            catalog.locking.insert(name.clone());
        }
        if markers.notifies {
            catalog.notifying.insert(name.clone());
        }
        for set in markers.sets {
            let is_local = matches!(&set.is_local, Argument::Constant(value) if ["true", "t", "on"].contains(&&**value));
            match (set.name, is_local) {
                (Argument::Constant(name), true) => catalog.local_settings.insert(name),
                (Argument::Constant(name), false) => catalog.session_settings.insert(name),
                _ => false,
            };
        }
    }
    catalog
}
