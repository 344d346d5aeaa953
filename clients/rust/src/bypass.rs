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

/// Whether one of a pool's connections has passed the check. They all have the same address.
#[cfg(any(feature = "deadpool-postgres", feature = "diesel"))]
#[derive(Clone, Default)]
pub(crate) struct Checked(std::sync::Arc<std::sync::OnceLock<()>>);

#[cfg(any(feature = "deadpool-postgres", feature = "diesel"))]
impl Checked {
    /// The check waits for the first XID, so that a pool which never has one may go anywhere.
    pub(crate) fn is_due(&self) -> bool {
        self.0.get().is_none() && accede_link::context::joinable().is_some()
    }

    pub(crate) fn pass(&self) {
        self.0.get_or_init(|| ());
    }
}
