//! Encodes one transaction for a snapshot. Ended transactions are compressed from the same bytes.

use alloc::{boxed::Box, vec::Vec};

use super::{
    SNAPSHOT_VERSION, WITH_CLIENTS, WITH_HELD, WITH_KEYS, WITH_PROOFS, WITH_SERVICES,
    WITH_TIMELINES, ensure_valid,
    records::{get_transaction, put_transaction},
    services, timeline,
};
use crate::{
    codec::{DecodeError, Reader, Writer},
    held::Held,
    keyed::Keyed,
    transaction::Transaction,
};

/// A buffer size that is enough for a transaction with a few branches.
pub(super) const TYPICAL_BYTES: usize = 256;

/// Whether a transaction's timeline is encoded too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeline {
    With,
    Without,
}

pub(super) fn put(w: &mut Writer, transaction: &Transaction, timeline: Timeline) {
    put_transaction(w, transaction);
    if timeline == Timeline::With {
        timeline::put(w, transaction);
    }
    w.option(transaction.client.as_deref(), Writer::str);
    w.bool(transaction.needs_proof);
    w.option(transaction.keyed(), Keyed::put);
    services::put(w, transaction);
    w.list(transaction.held(), Held::put);
}

pub(super) fn get(r: &mut Reader<'_>, version: u8) -> Result<Transaction, DecodeError> {
    let mut transaction = get_transaction(r, version)?;
    if version >= WITH_TIMELINES {
        timeline::get(r, &mut transaction)?;
    }
    if version >= WITH_CLIENTS {
        transaction.client = r.option(Reader::shared_str)?;
    }
    if version >= WITH_PROOFS {
        transaction.needs_proof = r.bool()?;
    }
    if version >= WITH_KEYS {
        transaction.keyed = r.option(Keyed::get)?.map(Box::new);
    }
    if version >= WITH_SERVICES {
        services::get(r, &mut transaction)?;
    }
    if version >= WITH_HELD {
        transaction.held = r.list(Held::get)?.into();
        let mut ids = transaction.held.iter().map(Held::branch);
        let is_sorted = ids.clone().is_sorted_by(|a, b| a < b);
        let exist = ids.all(|id| transaction.branch(id).is_some());
        ensure_valid(is_sorted && exist, "held branch")?;
    }
    Ok(transaction)
}

pub(crate) fn transaction_to_bytes(transaction: &Transaction) -> Vec<u8> {
    let mut w = Writer::with_capacity(TYPICAL_BYTES);
    put(&mut w, transaction, Timeline::With);
    w.into_bytes()
}

pub(crate) fn transaction_from_bytes(bytes: &[u8]) -> Transaction {
    let transaction = get(&mut Reader::new(bytes), SNAPSHOT_VERSION);
    transaction.expect("this process encoded this transaction")
}
