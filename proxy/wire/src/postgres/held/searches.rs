//! What a connection needs from the outside to wait for the rows that other held sessions hide.

use std::{
    future::ready,
    time::{Duration, Instant},
};

use accede_proto::{
    Xid,
    rows::{Footprint, Hiders, Proof},
    v1::RowSet,
};

use crate::ErrorResponse;

/// A statement with its values.
#[derive(Clone, Copy, Debug)]
pub struct Bound<'a> {
    /// Its text.
    pub text: &'a [u8],
    /// The parameter types of its Parse and the values of its Bind, unless it was sent in a Query.
    pub parameters: Option<(&'a [u8], &'a [u8])>,
}

/// A wait for the transactions that hide rows.
#[derive(Clone, Copy, Debug)]
pub struct SearchWait<'a> {
    /// The searcher, unless it works on its own session.
    pub xid: Option<Xid>,
    /// Those that it waits for.
    pub hiders: &'a Hiders,
    /// How long it may take.
    pub limit: Duration,
}

/// A part of the [`Host`](super::Host). By default, no statement concerns any rows.
pub trait Searches: Send {
    /// The rows that a statement changes and searches.
    fn footprint(&self, _statement: Bound<'_>) -> impl Future<Output = Footprint> + Send {
        ready(Footprint::default())
    }

    /// The transactions that hide some of these rows, unless a proof rules that out.
    fn present_hiders(
        &self,
        _searcher: Option<Xid>,
        _rows: &[RowSet],
        _proofs: &[Proof],
    ) -> impl Future<Output = Hiders> + Send {
        ready(Hiders::default())
    }

    /// Those that hide some of these rows, or have done so after the time `since`.
    fn hiders(&self, _rows: &[RowSet], _since: Instant) -> impl Future<Output = Hiders> + Send {
        ready(Hiders::default())
    }

    /// Waits until they hide no rows, or wait for the searcher. Returns one that has outlasted the limit.
    fn await_hiders(
        &self,
        _wait: SearchWait<'_>,
    ) -> impl Future<Output = Result<Option<Xid>, ErrorResponse>> + Send {
        ready(Ok(None))
    }

    /// Lets other searches know of the rows that a local commit on the held session has changed.
    fn report_hidden(
        &self,
        _rows: Vec<RowSet>,
    ) -> impl Future<Output = Result<(), ErrorResponse>> + Send {
        ready(Ok(()))
    }

    /// Notes that a write of these rows has met a duplicate key, which a hidden row may have caused.
    fn note_duplicate(
        &self,
        _written: (Xid, Vec<RowSet>),
        _error: &ErrorResponse,
    ) -> impl Future<Output = ()> + Send {
        ready(())
    }
}
