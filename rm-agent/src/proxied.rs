//! Internal to `accede proxy`: branches whose statements run on a client's own connection to
//! the database. It is not part of this crate's stable API.

pub mod mysql;

pub use crate::at::advice::advise_proxy_users;
use crate::at::postgres::functions;
pub use crate::at::postgres::{
    calls::Functions,
    effects::{Body, Reader},
    tokens::{Token, Tokens, scan},
};
pub use crate::engine::searches::{accept_undecided_rows, reads_wait};
pub use crate::engine::transaction::{commit_block::CommitBlock, turns::Savepoint};
pub use crate::postgres::proxied::{
    Connection, Duplicate, Local, Mode, Proxied, Request, Scope, Sent, Start, Tracker,
};

/// Branches that the proxy keeps open on sessions of its own until the global commit.
pub mod held {
    pub use crate::engine::pool::retirement::Retirement;
    pub use crate::postgres::proxied::HAS_WRITTEN;
    pub use crate::postgres::proxied::held::{FENCE_STATEMENT, HeldBranch, Hold, Vote, wait_block};
    pub use crate::postgres::proxied::waits::{Deadlock, IS_MARK, MARK};
    pub use crate::registrar::held::Order;

    /// Tells which sessions are older than the last change of a pool's server.
    #[must_use]
    pub fn retirement(pool: &crate::AtPool) -> Retirement {
        pool.retirement().clone()
    }
}

/// What `accede dev` needs to prepare databases while they are in use.
#[cfg(feature = "schema")]
pub mod development {
    pub use crate::agent::abandoned::{Abandoned, undo_abandoned};
    pub use crate::postgres::schema::{CAPTURE_FUNCTIONS, OWN_TABLES};

    /// Whether a table of a MySQL or MariaDB database is one of Accede's.
    #[must_use]
    pub fn is_own_table(name: &str) -> bool {
        crate::engine::tables::own_tables::is_own(name)
    }

    /// A pool that belongs to no agent. It connects only when it is used.
    ///
    /// # Errors
    /// If the URL is invalid.
    pub fn detached_pool(url: &str) -> Result<crate::AtPool, crate::Error> {
        crate::agent::adopt::build(crate::AtPool::builder(url))
    }
}

/// Whether a built-in function has effects that no row image shows. The name is in lower case.
#[must_use]
pub fn is_irreversible(function: &str) -> bool {
    functions::is_irreversible(function)
}
