//! Counts and logs the writes that have neither an XID nor the mark `local`.

use std::collections::BTreeSet;

use accede_proxy_wire::postgres::startup;
use accede_rm_agent::process;
use parking_lot::Mutex;

use crate::limits::NAMED_WRITERS;

/// The clients that were logged, each with the reason of its refusal if it has got one.
static LOGGED: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());

/// One connection's client.
#[derive(Debug)]
pub(crate) struct Writer {
    name: String,
    /// The proxy refuses its unmarked writes.
    requires_xid: bool,
}

impl Writer {
    pub(crate) fn of_user(user: &[u8], requires_xid: bool) -> Self {
        let name = format!("user {:?}", String::from_utf8_lossy(user));
        Self { name, requires_xid }
    }

    pub(crate) fn of_startup(packet: &[u8], requires_xid: bool) -> Self {
        let names = startup::parameters(packet)
            .filter(|(name, _)| matches!(*name, b"user" | b"application_name"))
            .map(|(name, value)| [name, value].map(String::from_utf8_lossy))
            .map(|[name, value]| format!("{name} {value:?}"));
        let name = Vec::from_iter(names).join(", ");
        Self { name, requires_xid }
    }

    pub(crate) fn note_unmarked_write(&self) {
        process::count_unmarked_write();
        if !self.requires_xid && self.is_first("") {
            tracing::info!(
                client = %self.name,
                "a write has neither an XID nor the mark `local`, and runs only because of \
                 --require-transaction=false. This is logged once for each client"
            );
        }
    }

    pub(crate) fn note_refused_write(&self, reason: &str) {
        process::count_refused_write();
        if self.is_first(reason) {
            tracing::warn!(
                client = %self.name,
                reason,
                "refused a write. This is logged once for each client and table"
            );
        }
    }

    fn is_first(&self, reason: &str) -> bool {
        let mut logged = LOGGED.lock();
        logged.len() < NAMED_WRITERS && logged.insert((self.name.clone(), reason.to_owned()))
    }
}
