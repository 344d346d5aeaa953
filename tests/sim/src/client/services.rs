//! Adds named locks, idempotency keys and sequence numbers to transaction scripts.

use accede_core::{
    Claim, ClaimKey, Command, CommitWithResult, RenewLock, Reply, Sharing, TakeLock, TakeNumbers,
    Xid,
};

use super::{
    Call, Client, ClientEvent,
    script::{Ending, Script, Step},
    transaction::WORK_TIMEOUT_MS,
};
use crate::{
    environment::Env,
    message::{Request, Response},
    work::WorkError,
};

/// A request that a transaction sends to the coordinator as one of its steps.
#[derive(Clone, Copy, Debug)]
pub(super) enum Service {
    TakeLock {
        sharing: Sharing,
        wait_ms: u32,
        term_ms: u32,
    },
    RenewLock,
    ClaimKey {
        key: u64,
        content: u64,
    },
    TakeNumbers {
        count: u32,
        above: u64,
    },
    LeaseForIds,
}

/// There are few lock names, so that transactions contend for them.
const LOCK_NAMES: [&str; 3] = ["import", "import", "month-end"];
/// A pause that usually lets a transaction's begin reach the coordinator before its next request.
const AFTER_BEGIN: Step = Step::Pause(30);

impl Script {
    /// Generates the script of a named lock, with transactions or other locks nested under it.
    pub(super) fn draw_lock(env: &mut Env, depth: u32) -> Self {
        let random = &mut env.random;
        let sharings = [
            Sharing::Exclusive,
            Sharing::Exclusive,
            Sharing::Shared,
            Sharing::Permits(2),
        ];
        let take = Service::TakeLock {
            sharing: *random.pick(&sharings).unwrap_or(&Sharing::Exclusive),
            wait_ms: *random.pick(&[0, 2_000, 8_000, 8_000]).unwrap_or(&0),
            term_ms: *random.pick(&[0, 150, 600, 3_000]).unwrap_or(&0),
        };
        let lock = random.pick(&LOCK_NAMES).copied();
        let mut steps = vec![AFTER_BEGIN, Step::Request(take)];
        for _ in 0..random.between(1, 2) {
            // Simulate a suspended holder, whose lock may expire without its noticing.
            if env.random.chance(300) {
                steps.push(Step::Pause(env.random.between(1, 1_500)));
            }
            let inside = if depth == 0 && env.random.chance(200) {
                Self::draw_lock(env, depth + 1)
            } else {
                Self::draw(env, depth)
            };
            steps.push(Step::Nested(Box::new(inside)));
            if env.random.chance(500) {
                steps.push(Step::Request(Service::RenewLock));
            }
        }
        let mut script = Self::ended(env, steps);
        script.lock = lock;
        script.saga = None;
        // A lock without an expiry is held as long as its client lives, so it must be released.
        if script.ending == Ending::Silence && matches!(take, Service::TakeLock { term_ms: 0, .. })
        {
            script.ending = Ending::RollBack;
        }
        script
    }

    /// Makes some transactions first claim an idempotency key, take sequence numbers, or lease ids.
    pub(super) fn add_service(&mut self, env: &mut Env) {
        let random = &mut env.random;
        let service = match random.below(20) {
            0..=3 => Service::ClaimKey {
                // The idempotency key changes every 3 s, so duplicates closely follow the first
                // request.
                key: env.now / 3_000,
                content: u64::from(random.chance(100)),
            },
            4 => Service::TakeNumbers {
                count: random.between(1, 50) as u32,
                above: *random.pick(&[0, 0, 100]).unwrap_or(&0),
            },
            5 => Service::LeaseForIds,
            _ => return,
        };
        self.ignores_failures = false;
        // Drop the saga, which could commit automatically without storing a result for the
        // idempotency key.
        self.saga = None;
        self.steps
            .splice(0..0, [AFTER_BEGIN, Step::Request(service)]);
    }

    /// Builds the commit for a transaction that claims an idempotency key, with its XID as the
    /// result.
    pub(super) fn commit_with_result(&self, xid: Xid) -> Option<Command> {
        let claims = |step: &Step| matches!(step, Step::Request(Service::ClaimKey { .. }));
        self.steps.iter().any(claims).then(|| {
            let result = xid.to_string().as_bytes().into();
            Command::CommitWithResult(CommitWithResult { xid, result })
        })
    }
}

impl Client {
    /// Sends a request for a named lock, an idempotency key, sequence numbers or an id lease to the
    /// coordinator, without retries. The network may duplicate or lose the request.
    pub(super) fn ask_service(&mut self, env: &mut Env, xid: Xid, tag: u64, service: Service) {
        let command = match service {
            Service::TakeLock {
                sharing,
                wait_ms,
                term_ms,
            } => Command::TakeLock(TakeLock {
                xid,
                sharing,
                wait_ms,
                term_ms,
            }),
            Service::RenewLock => Command::RenewLock(RenewLock { xid }),
            Service::ClaimKey { key, content } => Command::ClaimKey(ClaimKey {
                xid,
                key: key.to_string().into(),
                content,
            }),
            Service::TakeNumbers { count, above } => Command::TakeNumbers(TakeNumbers {
                sequence: "invoice".into(),
                count,
                above,
            }),
            Service::LeaseForIds => Command::LeaseForIds(env.new_process()),
        };
        self.calls.insert(tag, Call::Service);
        env.ask(self.me(), tag, Request::Command(command));
        let too_late = ClientEvent::WorkTimeout(xid, tag);
        env.client_later(WORK_TIMEOUT_MS, self.me(), too_late);
    }

    pub(super) fn service_answered(&mut self, env: &mut Env, tag: u64, answer: &Response) {
        let result = match answer {
            Response::Reply(
                Reply::LockHeld { .. }
                | Reply::Claimed(Claim::Fresh)
                | Reply::Numbers { .. }
                | Reply::Leased(_),
            ) => Ok(()),
            _ => Err(WorkError::NoAnswer),
        };
        self.call_finished(env, tag, result);
    }
}
