//! Connects the state machine to the log.

use accede_core::{Effects, Entry, Reply, State, Timestamp, codec};
use accede_log::StateMachine;

/// The state machine to which the log applies its entries.
#[derive(Default)]
pub(super) struct Machine {
    pub(super) state: State,
}

/// The result of applying one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Applied {
    /// For each command, its reply and the side effects that it requests, such as orders to send.
    pub(crate) results: Vec<(Reply, Effects)>,
    /// The time at which the state machine next needs an `Expire` command.
    pub(crate) next_deadline: Option<Timestamp>,
}

impl Applied {
    pub(crate) fn add(&mut self, reply: Reply, effects: Effects) {
        self.results.push((reply, effects));
    }
}

impl StateMachine for Machine {
    type Response = Applied;

    fn apply(&mut self, index: u64, entry: &[u8]) -> Applied {
        let batch =
            codec::decode_batch(entry).expect("the log returns the bytes that were written");
        let mut applied = Applied::default();
        for command in batch.commands {
            let entry = Entry {
                index,
                at: batch.at,
                wall: batch.wall,
                command,
            };
            let mut effects = Effects::new();
            let reply = self.state.apply(entry, &mut effects);
            applied.add(reply, effects);
        }
        applied.next_deadline = self.state.next_deadline();
        applied
    }

    fn snapshot(&self) -> Vec<u8> {
        self.state.to_snapshot()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.state = State::from_snapshot(snapshot).map_err(|error| error.to_string())?;
        Ok(())
    }
}
