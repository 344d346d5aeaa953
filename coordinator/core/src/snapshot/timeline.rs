//! Encodes and decodes a transaction's event times and tracing span, which follow the transaction
//! in a snapshot.

use alloc::boxed::Box;
use core::num::NonZeroU32;

use crate::{
    codec::{DecodeError, Reader, Writer},
    timeline::{After, BranchTimes, FailedAttempts, TraceParent},
    transaction::{Branch, Transaction},
};

pub(super) fn put(w: &mut Writer, transaction: &Transaction) {
    put_time(w, transaction.decided);
    w.option(transaction.trace(), TraceParent::put);
    for Branch { times, .. } in &transaction.branches {
        for time in [
            times.queued,
            times.joined,
            times.done,
            times.ordered,
            times.over,
        ] {
            put_time(w, time);
        }
        w.option(times.failed.as_deref(), |w, failed| {
            w.list(&failed.at, |w, at| w.varint(at.ms()));
            w.str(&failed.reason);
        });
    }
}

pub(super) fn get(r: &mut Reader<'_>, transaction: &mut Transaction) -> Result<(), DecodeError> {
    transaction.decided = get_time(r)?;
    transaction.trace = r.option(TraceParent::get)?.map(Box::new);
    for branch in &mut transaction.branches {
        branch.times = BranchTimes {
            queued: get_time(r)?,
            joined: get_time(r)?,
            done: get_time(r)?,
            ordered: get_time(r)?,
            over: get_time(r)?,
            failed: r.option(|r| {
                Ok(Box::new(FailedAttempts {
                    at: r.list(|r| r.varint().map(After::new))?,
                    reason: r.string()?,
                }))
            })?,
        };
    }
    Ok(())
}

fn put_time(w: &mut Writer, time: Option<After>) {
    w.varint(time.map_or(0, |time| time.0.get().into()));
}

fn get_time(r: &mut Reader<'_>) -> Result<Option<After>, DecodeError> {
    Ok(NonZeroU32::new(r.small("time")?).map(After))
}
