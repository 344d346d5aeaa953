//! Notices a pool whose connections bypass the proxy, where no capture would refuse their writes.

/// Statements that fail on such a connection. Without the capture, the proxy keeps `accede.xid`
/// from the server, so a server that knows the value got it directly. They use no XID, under which
/// they could wait for another connection.
pub(crate) const CHECK: [&str; 2] = [
    "SET accede.xid = 'local'",
    "DO $$ BEGIN IF current_setting('accede.xid', true) = 'local' \
     AND to_regnamespace('accede_capture') IS NULL \
     AND NOT pg_is_in_recovery() AND current_setting('default_transaction_read_only') = 'off' THEN \
     RAISE feature_not_supported USING MESSAGE = 'this connection bypasses accede proxy, so its \
     writes would survive a global rollback; connect to the proxy, or set \
     default_transaction_read_only if the connection only reads'; END IF; END $$",
];

/// Only the proxy answers this with a value. Elsewhere, `local` must not be implied, because the
/// capture would refuse the writes of tests and migrations.
pub(crate) const PROXY_STATE: &str = "SELECT current_setting('accede.state', true)";

/// What is known about a pool's connections. They all have the same address.
#[cfg(any(feature = "deadpool-postgres", feature = "diesel"))]
pub(crate) struct Known {
    has_passed: std::sync::OnceLock<()>,
    /// Whether work that needs no mark is sent as `local`.
    pub(crate) implies_local: std::sync::OnceLock<bool>,
}

#[cfg(any(feature = "deadpool-postgres", feature = "diesel"))]
impl Known {
    /// `settings` is any text that has the connections' options.
    pub(crate) fn of(settings: &str) -> std::sync::Arc<Self> {
        let settings = settings.to_ascii_lowercase().replace("%3d", "=");
        let implies_local = match settings.contains("accede.xid=required") {
            true => false.into(),
            false => std::sync::OnceLock::new(),
        };
        std::sync::Arc::new(Self {
            has_passed: std::sync::OnceLock::new(),
            implies_local,
        })
    }

    /// The check waits for the first XID, so that a pool which never has one may go anywhere.
    pub(crate) fn is_check_due(&self) -> bool {
        self.has_passed.get().is_none() && accede_link::context::joinable().is_some()
    }

    pub(crate) fn pass(&self) {
        self.has_passed.get_or_init(|| ());
    }
}
