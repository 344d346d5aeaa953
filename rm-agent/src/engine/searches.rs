//! Keeps a statement from acting on an undecided value, and from missing an undecided change.
//!
//! A statement waits for the transactions whose undecided rows [match](matching) its search, in their old
//! or their new form. Only a check after it has taken its snapshot can be complete:
//!
//! | Such a transaction | What happens |
//! |---|---|
//! | commits | the result stands, unless another search that has waited for it has written the table since |
//! | rolls back | a query runs again unseen; any other statement fails retryably |
//! | waits for the searcher | the result stands unprotected, because either would wait forever |
//! | takes too long | the result stands, and the searcher's global commit [waits](dependency) instead |
//!
//! Ordinary work has no global commit. Its write waits until the lock timeout, and its query leaves
//! [`doubts`] for the next write. The queries of a page do only that, without any wait.
//!
//! A statement that cannot run again waits beforehand too, which avoids most of its failures. A search of
//! [quiet](crate::registrar::quiet) tables costs no round trip.
//!
//! A transaction on SQLite has locked the whole database, so only its first statement can wait for an undo.
//!
//! All that is for AT. The rows of held sessions and of [`xa`] are [`hidden`] instead.

mod catalog;
mod choices;
mod dependency;
mod doubts;
mod footprint;
mod hidden;
mod inquiry;
mod lasting;
mod matching;
mod plan;
mod probe;
mod records;
mod versions;
mod view;
mod waiting;
mod writers;
mod xa;

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use accede_proto::Xid;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub use self::doubts::Reader;
pub(crate) use self::{
    catalog::Name,
    inquiry::{Inquiry, Searcher, Verdict},
    plan::{Plan, Text},
    probe::{Draft, Render},
    versions::Cell,
    view::View,
    xa::StaleReads,
};
use super::{
    AtPool, dialect::Dialect, planning::metadata_cache::MetadataCache,
    transaction::statement::Statement,
};
use crate::{at::named::keys::Parameter, limits};

static ACCEPTS_UNDECIDED_ROWS: AtomicBool = AtomicBool::new(false);

/// From now on, no search in this process waits. Call it before any pool is built.
pub fn accept_undecided_rows() {
    ACCEPTS_UNDECIDED_ROWS.store(true, Relaxed);
}

/// Whether the searches in this process wait for undecided rows.
#[must_use]
pub fn reads_wait() -> bool {
    !ACCEPTS_UNDECIDED_ROWS.load(Relaxed)
}

/// What a database contributes to searches.
pub(crate) trait SearchSql<DB: Dialect>: Sync {
    /// The query for the [facts](catalog) about a name, as far as `role` may use them.
    fn catalog_query(&self, name: &Name, role: Option<&str>) -> String;

    /// The query for the XID, the branch and the status of each undo record that is open, or was undone
    /// within this time.
    fn records_query(&self, within: Duration) -> String;

    /// Returns `None` if a value cannot be passed on.
    fn probe(&self, draft: &Draft<'_>, values: &Values<DB>) -> Option<Statement<DB>>;

    /// Runs a query on one of the agent's own connections, which see all that is committed.
    fn fetch<'p>(
        &self,
        pool: &'p AtPool<DB>,
        query: Statement<DB>,
        author: Author,
    ) -> BoxFuture<'p, Result<Vec<DB::Row>, sqlx::Error>>;
}

/// Who has written a query that the agent runs for a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    Agent,
    /// It is a probe, which has some of the searcher's conditions.
    Client,
}

/// The values of a statement's parameters.
pub(crate) enum Values<DB: Dialect> {
    /// `None` for a statement that is sent as text.
    Bound(Option<DB::Arguments>),
    Relayed(Vec<Relayed>),
}

/// A parameter that a client has sent in PostgreSQL's protocol.
#[derive(Debug)]
pub(crate) struct Relayed {
    /// It is 0 if the server chooses the type.
    pub(crate) type_oid: u32,
    pub(crate) is_binary: bool,
    pub(crate) value: Option<Bytes>,
}

impl Relayed {
    pub(crate) fn parameter(&self) -> Parameter {
        (self.value.as_ref()).map_or(Parameter::Unknown, |value| {
            Parameter::new(value, self.is_binary)
        })
    }
}

/// The role of a proxy's client on PostgreSQL.
type Role = Option<Arc<str>>;

/// What the searches of one pool share.
#[derive(Debug)]
pub(crate) struct Searches {
    plans: MetadataCache<plan::PlanKey, Arc<Plan>>,
    objects: MetadataCache<(Role, Name), Arc<catalog::Object>>,
    pub(crate) records: records::Records,
    doubts: doubts::Doubts,
    /// Locked while the coordinator is asked whether tables are still quiet.
    renewal: Arc<tokio::sync::Mutex<()>>,
    /// Leaves some connections to the undos, for which searches may be waiting.
    probes: Semaphore,
    /// The coordinator has not answered in time, and is left alone until then.
    paused_until: Mutex<Option<Instant>>,
    /// The same for the catalog.
    catalog_paused_until: Mutex<Option<Instant>>,
    /// Each global transaction whose commit waits for a writer, and that writer.
    dependencies: Mutex<HashSet<(Xid, Xid)>>,
}

impl Default for Searches {
    fn default() -> Self {
        Self {
            plans: MetadataCache::new(limits::MAX_REMEMBERED_STATEMENTS),
            objects: MetadataCache::new(
                limits::MAX_REMEMBERED_TABLES + limits::MAX_REMEMBERED_FUNCTIONS,
            ),
            records: records::Records::default(),
            doubts: doubts::Doubts::default(),
            catalog_paused_until: Mutex::default(),
            renewal: Arc::default(),
            probes: Semaphore::new(limits::MAX_PROBES),
            paused_until: Mutex::default(),
            dependencies: Mutex::default(),
        }
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// Whether statements wait for the undecided rows that they search.
    pub(crate) fn guards_searches(&self) -> bool {
        self.registrar().quiet_tables().is_some() && reads_wait()
    }

    /// Runs one of a search's own queries. The searcher itself may have locked what that needs.
    async fn look_up(
        &self,
        query: Statement<DB>,
        author: Author,
    ) -> Result<Vec<DB::Row>, sqlx::Error> {
        let sql = DB::search_sql();
        let rows = async {
            let _permit = match author {
                Author::Agent => None,
                Author::Client => self.searches().probes.acquire().await.ok(),
            };
            sql.fetch(self, query, author).await
        };
        let rows = tokio::time::timeout(limits::SEARCH_LOOKUP, rows).await;
        rows.unwrap_or_else(|_| Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into()))
    }
}
