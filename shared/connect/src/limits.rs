//! The intervals and timeouts of rotation and of the live check.

use std::time::Duration;

/// How often the files of a listener's certificate are checked for changes.
pub const RELOAD: Duration = Duration::from_secs(1);

/// How often a connection pool rereads its password and certificate files. sqlx has no hook that
/// runs before it connects.
pub const REREAD_SECRETS: Duration = Duration::from_millis(100);

/// How often the live check queries a database.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// How often the live check logs in again, to notice a password that is no longer accepted.
pub const PROBE_LOGIN_INTERVAL: Duration = Duration::from_secs(30);

/// How long the live check waits for a login.
pub const PROBE_LOGIN_TIMEOUT: Duration = Duration::from_secs(8);

/// How long an idle connection may take to respond before it is replaced. When an address moves to
/// another server, the old connections go silent instead of closing.
pub const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// How long before a listener's certificate expires the warnings begin.
pub const CERTIFICATE_NOTICE: Duration = Duration::from_secs(14 * 24 * 3600);

/// How long a tunnel waits for both handshakes of a connection. sqlx's pools give up no later by
/// default.
pub const TUNNEL_HANDSHAKES: Duration = Duration::from_secs(30);

/// How long a tunnel pauses after it has failed to accept a connection, as for a lack of file
/// descriptors.
pub const TUNNEL_ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a tunnel still relays responses after it has failed to relay a request.
pub(crate) const TUNNEL_LAST_RESPONSE: Duration = Duration::from_secs(1);
