//! Fuzzes the state machine's encodings: command batches and snapshots.

use accede_core::{
    State,
    codec::{decode_batch, encode_batch},
};

/// Decodes a batch and checks that an accepted one round-trips. The bytes may differ, because older
/// encodings are still read but no longer written.
///
/// # Panics
/// If the batch does not round-trip.
pub fn check_batch(input: &[u8]) {
    match decode_batch(input) {
        Ok(batch) => {
            let written = encode_batch(batch.at, batch.wall, &batch.commands);
            let again = decode_batch(&written).expect("the encoder's output decodes");
            assert_eq!(again, batch, "the batch does not round-trip");
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

/// Decodes a snapshot and checks that an accepted one can be inspected and round-trips to the same
/// state.
///
/// # Panics
/// If either property is violated.
pub fn check_state(input: &[u8]) {
    let state = match State::from_snapshot(input) {
        Ok(state) => state,
        Err(error) => return assert!(!error.to_string().is_empty()),
    };
    let written = state.to_snapshot();
    let again = State::from_snapshot(&written).expect("the encoder's output decodes");
    assert_eq!(
        again.to_snapshot(),
        written,
        "a snapshot of a snapshot differs"
    );
    assert!(again == state, "the state does not round-trip");
    inspect(&state);
}

/// Calls the state's read-only methods, and checks that its counts match its transactions.
fn inspect(state: &State) {
    let counts = state.counts();
    let known: u64 = [
        counts.active,
        counts.delegated,
        counts.pre_committed,
        counts.committing,
        counts.committed,
        counts.rolling_back,
        counts.rolled_back,
        counts.stuck,
    ]
    .iter()
    .sum();
    let mut seen = 0;
    for transaction in state.transactions_after(None) {
        seen += 1;
        let _ = state.waiting(transaction.xid());
    }
    assert_eq!(seen, known, "the counts do not match the transactions");
    let _ = (state.next_deadline(), state.resume(), state.epoch());
}
