//! Tracks earlier calls for a saga step, because the service may still be processing a call that
//! got no response.

use std::{collections::BTreeMap, time::Duration};

use accede_core::{Action, Attempt, BranchId, Effect, Mode, Order, Xid};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::Key;
use crate::{clock, limits::CALLBACK_UNDER_WAY};

/// Whether the service may still be processing the last unanswered call. After a while, the call is
/// assumed to have ended even without a response.
pub(super) fn may_be_in_progress(unanswered: Option<Instant>, attempt: Duration) -> bool {
    unanswered.is_some_and(|since| clock::now() - since < attempt + CALLBACK_UNDER_WAY)
}

/// The earlier calls to the service of each saga step. The map is bounded, because only steps of
/// open transactions have an entry.
#[derive(Default)]
pub(super) struct CallHistory(Mutex<BTreeMap<Key, Calls>>);

/// The calls made for one saga step, either to run it or to compensate it.
#[derive(Clone, Copy, Debug)]
struct Calls {
    runs: bool,
    /// When the last unanswered call began.
    unanswered: Option<Instant>,
    /// The service has asked not to be called before this time.
    pause: Option<Instant>,
}

impl Calls {
    fn unanswered(order: &Order, since: Instant) -> Self {
        Self {
            runs: order.action == Action::Run,
            unanswered: Some(since),
            pause: None,
        }
    }
}

fn key(order: &Order) -> Key {
    (order.xid, order.branch)
}

impl CallHistory {
    /// Treats a former leader's open orders as unanswered calls, because it may have made them.
    pub(super) fn inherit(&self, owed: &[Effect]) {
        let now = clock::now();
        let orders = owed.iter().filter_map(|effect| match effect {
            // Skip message deliveries: their entries would never be removed, because the state
            // machine emits no `Ended` effect for a message.
            Effect::Order(order) if order.mode != Mode::Message => {
                Some((key(order), Calls::unanswered(order, now)))
            }
            _ => None,
        });
        self.0.lock().extend(orders);
    }

    /// Records the start of a call. Returns the start time of the latest earlier call that got no
    /// response, if any.
    pub(super) fn begin(&self, order: &Order) -> Option<Instant> {
        let calls = Calls::unanswered(order, clock::now());
        match self.0.lock().insert(key(order), calls) {
            Some(before) if before.runs == calls.runs => before.unanswered,
            Some(_) => None,
            // The first attempt of a step has no earlier call. For any other attempt without a
            // history, assume that a former leader made a call that got no response.
            None if calls.runs && order.attempt == Attempt(1) => None,
            None => calls.unanswered,
        }
    }

    /// Records that the service is no longer processing the latest call. `before`, the result of
    /// [`CallHistory::begin`], again becomes the start time of the last unanswered call.
    pub(super) fn is_over(&self, order: &Order, before: Option<Instant>) {
        if let Some(calls) = self.0.lock().get_mut(&key(order)) {
            calls.unanswered = before;
        }
    }

    /// Delays the next call for this step.
    pub(super) fn pause(&self, order: &Order, pause: Duration) {
        if let Some(calls) = self.0.lock().get_mut(&key(order)) {
            calls.pause = Some(clock::now() + pause);
        }
    }

    /// Waits for the delay that the service has requested, if any.
    pub(super) async fn wait_out_pause(&self, order: &Order) {
        let pause = self.0.lock().get(&key(order)).and_then(|calls| calls.pause);
        if let Some(until) = pause {
            sleep_until(until).await;
        }
    }

    /// Removes the entries of a transaction that has ended.
    pub(super) fn forget(&self, xid: Xid) {
        let mut steps = self.0.lock();
        while let Some((key, _)) = steps.range((xid, BranchId(0))..).next()
            && key.0 == xid
        {
            let key = *key;
            steps.remove(&key);
        }
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use accede_core::{Epoch, Payload, ProcessId, Resource};

    use super::*;

    const ATTEMPT: Duration = Duration::from_secs(10);

    fn order(action: Action, attempt: u32) -> Order {
        Order {
            xid: Xid::new(7).expect("not zero"),
            branch: BranchId(1),
            resource: Resource::from("http://h/"),
            mode: Mode::Saga,
            agent: ProcessId(0),
            action,
            attempt: Attempt(attempt),
            epoch: Epoch(1),
            held: false,
            was_done: false,
            payload: Payload::default(),
            step: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unanswered_call_counts_as_in_progress_until_a_deadline() {
        let call_history = CallHistory::default();
        let (first, second) = (order(Action::Run, 1), order(Action::Run, 2));
        assert_eq!(call_history.begin(&first), None);
        call_history.is_over(&first, None);
        assert_eq!(call_history.begin(&second), None, "it was answered");
        let third = order(Action::Run, 3);
        let unanswered = call_history.begin(&third);
        assert!(may_be_in_progress(unanswered, ATTEMPT));
        // A response to a later call does not prove that the service has finished the earlier,
        // unanswered call.
        call_history.is_over(&third, unanswered);
        assert_eq!(call_history.begin(&order(Action::Run, 4)), unanswered);
        tokio::time::advance(ATTEMPT + CALLBACK_UNDER_WAY).await;
        assert!(!may_be_in_progress(unanswered, ATTEMPT));
        let back = order(Action::RollBack, 5);
        assert_eq!(call_history.begin(&back), None, "the other direction");
        call_history.forget(back.xid);
        assert!(call_history.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn calls_of_a_former_leader_count_as_unanswered() {
        let call_history = CallHistory::default();
        let (owed, waits) = (order(Action::Run, 1), order(Action::RollBack, 3));
        call_history.inherit(&[Effect::Order(owed.clone())]);
        assert!(call_history.begin(&owed).is_some());
        call_history.clear();
        assert_eq!(call_history.begin(&owed), None);
        call_history.clear();
        assert!(
            call_history.begin(&waits).is_some(),
            "a former leader may have called"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn next_call_waits_for_the_delay_that_the_service_requested() {
        let (call_history, back) = (CallHistory::default(), order(Action::RollBack, 2));
        let pause = Duration::from_secs(90);
        call_history.begin(&back);
        call_history.pause(&back, pause);
        let since = clock::now();
        call_history.wait_out_pause(&back).await;
        assert!(clock::now() - since >= pause);
    }
}
