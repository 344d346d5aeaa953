//! Adapts the state machine to the log's interface.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use accede_core::{
    Effects, Entry, Happening, Reply, State, Timestamp, Transaction, WallTime, codec,
};
use accede_log::StateMachine;
use parking_lot::RwLock;

use crate::telemetry::{
    metrics::Timed,
    traces::spans::{self, Span},
};

/// The state, shared with its readers. Only the log's task writes it.
pub(crate) type SharedState = Arc<RwLock<State>>;

/// Applies entries to the state.
pub(crate) struct Machine {
    state: SharedState,
    /// Why the state machine has stopped, if a log entry could not be decoded.
    broken: Arc<OnceLock<String>>,
    pub(crate) makes_spans: bool,
}

/// The result of applying one log entry.
#[derive(Debug)]
pub(crate) struct Applied {
    /// One reply for each command, in order.
    pub(crate) replies: Vec<Reply>,
    /// The effects of all commands, in order.
    pub(crate) effects: Effects,
    /// For each command, where its effects end in `effects`.
    pub(crate) ends: Vec<u32>,
    /// When the state machine's next timer is due, so that an `Expire` command must be logged.
    pub(crate) next_deadline: Option<Timestamp>,
    /// The latency samples for the metrics. Like the effects and the spans, they are used only by
    /// the leader that proposed the entry.
    pub(crate) times: Vec<(Timed, Duration)>,
    pub(crate) spans: Vec<Span>,
}

impl Machine {
    pub(crate) fn new(state: SharedState, broken: Arc<OnceLock<String>>) -> Self {
        Self {
            state,
            broken,
            makes_spans: false,
        }
    }

    pub(crate) fn state(&self) -> &SharedState {
        &self.state
    }
}

impl StateMachine for Machine {
    type Response = Applied;

    fn apply(&mut self, index: u64, entry: &[u8]) -> Applied {
        let batch = match codec::decode_batch(entry) {
            Ok(batch) => batch,
            Err(error) => {
                // Skipping an undecodable log entry would make the state differ from what was
                // acknowledged. The panic ends the log's task, which stops the whole daemon.
                let what = format!("log entry {index} cannot be read: {error}");
                panic!("{}", self.broken.get_or_init(|| what));
            }
        };
        let count = batch.commands.len();
        let mut applied = Applied {
            replies: Vec::with_capacity(count),
            effects: Effects::new(),
            ends: Vec::with_capacity(count),
            next_deadline: None,
            times: Vec::new(),
            spans: Vec::new(),
        };
        let mut observer = |transaction: &Transaction, happening: Happening<'_>| {
            applied.times.extend(Timed::of(transaction, happening));
            if self.makes_spans {
                applied
                    .spans
                    .extend(spans::of(transaction, happening, batch.at, batch.wall));
            }
        };
        let mut state = self.state.write();
        for command in batch.commands {
            let entry = Entry {
                index,
                at: batch.at,
                wall: batch.wall,
                command,
            };
            applied
                .replies
                .push(state.apply_observed(entry, &mut applied.effects, &mut observer));
            let end = u32::try_from(applied.effects.len()).unwrap_or(u32::MAX);
            applied.ends.push(end);
        }
        applied.next_deadline = state.next_deadline();
        applied
    }

    fn snapshot(&self) -> Vec<u8> {
        self.state.read().to_snapshot()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let state = State::from_snapshot(snapshot).map_err(|error| error.to_string())?;
        // Drop the old state after releasing the lock, because a large state takes long to free.
        let former = std::mem::replace(&mut *self.state.write(), state);
        drop(former);
        Ok(())
    }

    fn skip_lost(&mut self, wall_ms: u64) {
        self.state.write().skip_lost_xids(WallTime(wall_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use accede_core::{Command, TakeOffice};

    fn machine() -> Machine {
        Machine::new(Arc::new(RwLock::new(State::new())), Arc::default())
    }

    #[test]
    fn each_command_has_a_reply_and_its_effects() {
        let mut machine = machine();
        let commands = [Command::TakeOffice(TakeOffice::default()), Command::Expire];
        let entry = codec::encode_batch(Timestamp(5), WallTime(6), &commands);
        let applied = machine.apply(3, &entry);
        assert_eq!(applied.replies.len(), 2);
        assert!(matches!(applied.replies[0], Reply::InOffice(epoch) if epoch.0 == 3));
        assert_eq!(applied.ends.len(), 2);
        assert_eq!(machine.state.read().now(), Timestamp(5));
    }

    #[test]
    fn snapshot_restores_the_state() {
        let mut first = machine();
        let entry = codec::encode_batch(
            Timestamp(5),
            WallTime(6),
            &[Command::TakeOffice(TakeOffice::default())],
        );
        first.apply(3, &entry);
        let mut second = machine();
        second.restore(&first.snapshot()).expect("valid");
        assert_eq!(second.state.read().epoch().0, 3);
        assert!(second.restore(b"no snapshot").is_err());
    }

    #[test]
    fn unreadable_entry_panics_and_records_its_index() {
        let mut machine = machine();
        let broken = Arc::clone(&machine.broken);
        let ended = std::thread::spawn(move || machine.apply(9, &[255; 40])).join();
        assert!(ended.is_err());
        let why = broken.get().expect("named");
        assert!(why.contains("log entry 9"), "{why}");
    }
}
