//! Begins an XA branch's local transaction, and ends it if it wrote nothing.

use accede_proto::Xid;
use sqlx::mysql::MySqlRow;

use super::XaName;
use crate::mariadb::{
    AtPool,
    connection::PooledConnection,
    session::{self, XA_SETTINGS},
};

/// Opens the local transaction with SQL that ends in `XA START`, and returns the row of session
/// settings that the SQL selects.
pub(in crate::mariadb) async fn begin(
    pool: &AtPool,
    pooled: &mut PooledConnection,
    xid: Xid,
    message: impl Fn(&XaName) -> String + Send + Sync,
) -> Result<Option<MySqlRow>, sqlx::Error> {
    pooled.session().xa = None;
    let names = pool.xa_known().names(pool).await?;
    let mut name = names.of(xid, 0);
    let begin = pooled.first(pool.sqlx_pool(), |connection, _| {
        // Use a new XA transaction name for each attempt, because a lost connection may still hold
        // the previous one.
        name = names.of(xid, rand::random());
        Box::pin(session::send(connection, message(&name)))
    });
    let row = begin.await?;
    pooled.session().xa = Some(name);
    Ok(row)
}

/// The SQL that commits a transaction which has written nothing.
pub(in crate::mariadb) fn commit_unwritten(pooled: &mut PooledConnection) -> String {
    match pooled.session().xa.take() {
        Some(name) => format!("XA END {name}; XA COMMIT {name} ONE PHASE; {XA_SETTINGS}"),
        None => pooled.session().commit_text().to_owned(),
    }
}
