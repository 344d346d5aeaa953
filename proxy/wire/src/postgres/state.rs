//! What the proxy tells the packages about a connection, so that they need not guess it from SQL.

use std::sync::atomic::{AtomicU64, Ordering};

use accede_proto::Xid;
use bytes::BytesMut;

use crate::postgres::message::{self, backend::PARAMETER_STATUS};

/// The statement that asks for a [`State`].
pub(crate) const QUESTION: &str = "SHOW accede.state";

/// The same, for a client that may have reached PostgreSQL itself, which answers it with NULL.
const CAUTIOUS_QUESTION: &str = "SELECT current_setting('accede.state', true)";

/// The packages' question whether reads wait, and the text by which the server answers it.
pub(crate) const READS_QUESTION: &[u8] = b"SELECT current_setting('accede.reads', true)";
pub(crate) const READS_QUERY: &str = "SELECT 'wait' AS current_setting";

/// Gets the state of an open transaction from the server, because only that knows what functions
/// have done, and what savepoints have taken back.
///
/// Neither half proves a write on its own: FOR UPDATE also assigns a transaction id, and preparing
/// a write also takes the lock. In a held session, the first id is the global transaction's.
pub(crate) const QUERY: &str = "SELECT CASE
    WHEN count(*) FILTER (WHERE locktype = 'transactionid')
      <= CASE pg_catalog.current_setting('accede.held', true) WHEN 'on' THEN 1 ELSE 0 END THEN 'read'
    WHEN bool_or(mode IN ('RowExclusiveLock', 'AccessExclusiveLock')) THEN 'written' ELSE 'locked' END AS \"accede.state\"
  FROM pg_catalog.pg_locks
  WHERE pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL AND pid = pg_catalog.pg_backend_pid()";

/// The body of the answer's RowDescription: one column of the type `text`.
pub(crate) const COLUMN: &[u8] =
    b"\0\x01accede.state\0\0\0\0\0\0\0\0\0\0\x19\xff\xff\xff\xff\xff\xff\0\0";

/// The answer's command tag.
pub(crate) const TAG: &[u8] = b"SELECT 1\0";

/// What a connection's local transaction has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// None is open.
    Idle,
    /// It has neither written nor locked rows.
    Read,
    /// It has not written, but may hold row locks.
    Locked,
    /// A rollback could lose writes.
    Written,
    /// It cannot commit.
    Failed,
}

impl State {
    /// The answer to `SHOW accede.state`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Read => "read",
            Self::Locked => "locked",
            Self::Written => "written",
            Self::Failed => "failed",
        }
    }
}

pub(crate) fn is_question(sql: &[u8]) -> bool {
    let sql = sql.trim_ascii();
    let sql = sql.strip_suffix(b";").unwrap_or(sql);
    [QUESTION, CAUTIOUS_QUESTION]
        .iter()
        .any(|question| sql.eq_ignore_ascii_case(question.as_bytes()))
}

/// The body of a DataRow with the name of a state.
pub(crate) fn row(name: &str) -> Vec<u8> {
    let length = u32::try_from(name.len()).expect("the name of a state is short");
    [&b"\0\x01"[..], &length.to_be_bytes(), name.as_bytes()].concat()
}

/// Tells a client at its login that it has reached the proxy.
pub(crate) fn announce_proxy(output: &mut BytesMut) {
    message::write(output, PARAMETER_STATUS, &[b"accede.proxy\0on\0"]);
}

/// Tells a client at its login that its reads wait, unless it sets `accede.reads`.
pub(crate) fn announce_waiting_reads(output: &mut BytesMut) {
    message::write(output, PARAMETER_STATUS, &[b"accede.reads\0wait\0"]);
}

/// Repeats the process id of the client's cancel key. A pooler passes this on but makes up a key of
/// its own, so the packages can tell that one stands between them and the proxy.
pub(crate) fn announce_pid(output: &mut BytesMut, pid: u32) {
    let body = format!("accede.pid\0{pid}\0");
    message::write(output, PARAMETER_STATUS, &[body.as_bytes()]);
}

/// Tells a client that its local transaction has committed writes to a global one.
pub(crate) fn announce_writes(output: &mut BytesMut, xid: Xid) {
    // Some drivers report only changes of a value, which they keep once for a whole pool.
    static COUNT: AtomicU64 = AtomicU64::new(1);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    let body = format!("accede.written\0{xid} {number}\0");
    message::write(output, PARAMETER_STATUS, &[body.as_bytes()]);
}

/// Whether the body of a ParameterStatus is an announcement of another proxy, and not a setting.
pub(crate) fn is_announcement(body: &[u8]) -> bool {
    body.starts_with(b"accede.")
}
