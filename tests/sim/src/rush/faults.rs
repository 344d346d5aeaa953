//! The disturbances of a rush.

use accede_core::{Timestamp, turn_queues::Queues};

use super::{LOCK_WAIT_MS, Rush, Stage};

impl Rush<'_> {
    pub(super) fn inject_fault(&mut self) {
        if !self.random.chance(20) {
            return;
        }
        let number = self.random.below(self.clients.len() as u64) as usize;
        let (client, now) = (self.clients[number], Timestamp(self.now));
        let longest = if self.random.chance(100) {
            LOCK_WAIT_MS + 500
        } else {
            1_000
        };
        let until = self.now + self.random.between(100, longest);
        let what = match (self.random.below(5), client.stage) {
            (0, _) => {
                self.rows.pause(client.row, until);
                "a row is locked from outside"
            }
            (1, _) => {
                let is_owner = |it: &&mut super::Client| matches!(it.stage, Stage::Working { .. });
                let Some(owner) = self.clients.iter_mut().find(is_owner) else {
                    return;
                };
                owner.stage = Stage::Working { until };
                "a row's owner stalls"
            }
            (2, Stage::Queued) => {
                self.queues.give_back(self.ticket(number), &self.rows, now);
                self.end(number, true);
                "a wait is canceled"
            }
            (3, Stage::Working { .. }) => {
                self.queues.close(number as u64, &self.rows, now);
                self.clients[number].stage = Stage::Working { until };
                self.clients[number].is_declined = true;
                "an owner is lost, and its transaction will time out"
            }
            (3, Stage::Queued | Stage::Locking | Stage::Registering) => {
                self.queues.close(number as u64, &self.rows, now);
                self.end(number, true);
                "a client is lost"
            }
            (4, _) => {
                self.change_leader();
                "the leader changes"
            }
            _ => return,
        };
        self.disturbed_until = self.disturbed_until.max(until);
        self.trace.line(self.now, "rush", None, || what.to_owned());
    }

    /// The agents tell the new leader of their turns, each at its own time.
    fn change_leader(&mut self) {
        self.queues = Queues::default();
        for number in 0..self.clients.len() {
            match self.clients[number].stage {
                Stage::Idle => {}
                Stage::Queued => self.take_turn(number, LOCK_WAIT_MS),
                _ => self.take_turn(number, 0),
            }
        }
    }
}
