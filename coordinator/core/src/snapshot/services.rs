//! Encodes and decodes named locks, idempotency keys and sequences.

use alloc::{boxed::Box, sync::Arc};

use super::ensure_valid;
use crate::{
    codec::{DecodeError, Reader, Writer, get_xid, put_xid},
    named_lock::NamedLock,
    once::Once,
    state::State,
    transaction::Transaction,
};

pub(super) fn put_counters(w: &mut Writer, state: &State) {
    w.varint(state.last_token);
    w.list(&state.sequences, |w, (name, last)| {
        w.str(name);
        w.varint(*last);
    });
}

pub(super) fn get_counters(r: &mut Reader<'_>, state: &mut State) -> Result<(), DecodeError> {
    state.last_token = r.varint()?;
    let sequences = r.list(|r| Ok((Arc::from(r.str()?), r.varint()?)))?;
    state.sequences = sequences.into_iter().collect();
    Ok(())
}

pub(super) fn put(w: &mut Writer, transaction: &Transaction) {
    w.option(transaction.under, put_xid);
    w.option(transaction.lock.as_deref(), NamedLock::put);
    w.option(transaction.once.as_deref(), |w, once| {
        w.str(&once.key);
        w.fixed(once.content);
        w.bytes(&once.result);
    });
}

pub(super) fn get(r: &mut Reader<'_>, transaction: &mut Transaction) -> Result<(), DecodeError> {
    transaction.under = r.option(get_xid)?;
    transaction.lock = r.option(NamedLock::get)?.map(Box::new);
    transaction.once = r.option(|r| {
        Ok(Box::new(Once {
            key: r.str()?.into(),
            content: r.fixed()?,
            result: r.bytes()?.into(),
        }))
    })?;
    Ok(())
}

/// Rebuilds the indexes of transactions by named lock and by idempotency key.
pub(super) fn derive(state: &mut State) -> Result<(), DecodeError> {
    for transaction in state.transactions.iter_uncached() {
        if let Some(lock) = transaction.under {
            let is_lock = state
                .transactions
                .get(lock)
                .is_some_and(|lock| lock.token().is_some());
            ensure_valid(is_lock && transaction.ended_at.is_none(), "lock")?;
            state
                .under_locks
                .entry(lock)
                .or_default()
                .insert(transaction.xid);
        }
        if let Some(once) = &transaction.once {
            let other = state
                .once_keys
                .insert(Arc::clone(&once.key), transaction.xid);
            ensure_valid(other.is_none(), "claimed key")?;
            state.payload_bytes += once.result.len() as u64;
        }
    }
    Ok(())
}
