//! Counts the writes that have neither an XID nor the mark `local`, which the safety level refuses.

use std::collections::BTreeSet;

use accede_proxy_wire::startup;
use accede_rm_agent::process;
use parking_lot::Mutex;

use crate::limits::NAMED_WRITERS;

static NAMED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// One connection's client, until its first unmarked write.
#[derive(Debug)]
pub(crate) struct Writer(Mutex<Option<String>>);

impl Writer {
    pub(crate) fn of_user(user: &[u8]) -> Self {
        let name = format!("user {:?}", String::from_utf8_lossy(user));
        Self(Mutex::new(Some(name)))
    }

    pub(crate) fn of_startup(packet: &[u8]) -> Self {
        let names = startup::parameters(packet)
            .filter(|(name, _)| matches!(*name, b"user" | b"application_name"))
            .map(|(name, value)| [name, value].map(String::from_utf8_lossy))
            .map(|[name, value]| format!("{name} {value:?}"));
        Self(Mutex::new(Some(Vec::from_iter(names).join(", "))))
    }

    pub(crate) fn note_unmarked_write(&self) {
        process::count_unmarked_write();
        let Some(client) = self.0.lock().take() else {
            return;
        };
        let mut named = NAMED.lock();
        if named.len() < NAMED_WRITERS && named.insert(client.clone()) {
            tracing::info!(
                client = %client,
                "a write has neither an XID nor the mark `local`, which ACCEDE_SAFETY=1 refuses. \
                 This is logged once for each client"
            );
        }
    }
}
