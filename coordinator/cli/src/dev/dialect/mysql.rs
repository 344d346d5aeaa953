//! The SQL for MySQL and MariaDB. Their tables have no ids, and their named locks belong to the
//! whole server, so the database's name serves for both.

use accede_connect::server_version;
use uuid::Uuid;

use super::Dialect;

pub(super) const DIALECT: Dialect = Dialect {
    name: "MySQL",
    version: "SELECT VERSION()",
    check_version: server_version::check_mysql,
    maintenance: &["mysql", "sys", "information_schema", "performance_schema"],
    creates_from: ["", "information_schema"],
    allow_creating: "grant the user all privileges on it",
    quote: '`',
    now: "UTC_TIMESTAMP(6)",
    take_over: "SELECT GET_LOCK(CONCAT('accede dev ', LEFT(SHA2(DATABASE(), 256), 32)), 2)",
    is_wanted_alone: None,
    metas: "SELECT table_name FROM information_schema.tables
            WHERE table_schema = DATABASE() AND table_name = 'accede_meta'",
    contents: CONTENTS,
    fingerprints: FINGERPRINTS,
    place: "SELECT DATABASE()",
    identity: "SELECT CONCAT(database_id, '-', LEFT(SHA2(DATABASE(), 256), 16)) FROM accede_meta",
    branches,
    forget_branches: "DELETE FROM undo_log",
};

const CONTENTS: &str = "
SELECT IF(MAX(table_name = 'accede_meta'), 't', 'f'), IF(MAX(table_name = 'undo_log'), 't', 'f'),
       IF(COUNT(*), 't', 'f')
FROM information_schema.tables WHERE table_schema = DATABASE()";

/// The users' tables need no capture, and so no fingerprint.
const FINGERPRINTS: &str = "
SELECT CONCAT_WS(' ', (SELECT CONCAT(database_id, cluster_id) FROM accede_meta),
         (SELECT COUNT(*) FROM accede_relay), COUNT(*))
FROM information_schema.tables
WHERE table_schema = DATABASE() AND (table_name = 'undo_log' OR LEFT(table_name, 7) = 'accede_')";

/// The proxy prepares no transactions here.
fn branches(_: Uuid) -> String {
    "SELECT LPAD(LOWER(HEX(xid)), 16, '0'), NULL FROM undo_log WHERE log_status = 0".to_owned()
}
