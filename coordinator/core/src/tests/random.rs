//! Checks that random command sequences preserve the invariants, and that a replica restored from a
//! snapshot midway reaches the same state.

use std::{collections::BTreeSet, vec};

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Begin {
        timeout: u32,
        nested: bool,
    },
    BeginKeyed {
        shape: u8,
        timeout: u32,
    },
    Lock {
        of: usize,
        shape: u8,
    },
    UnderLock {
        of: usize,
    },
    RenewLock {
        of: usize,
    },
    Claim {
        of: usize,
        shape: u8,
    },
    AddBranch {
        of: usize,
    },
    Register {
        of: usize,
        resource: bool,
        keys: u8,
        modes: u8,
        wait: u32,
        local: bool,
        known: bool,
    },
    Hold {
        of: usize,
        resource: &'static str,
        commits_last: bool,
    },
    Act {
        of: usize,
        mode: Mode,
        action: &'static str,
        known: bool,
    },
    Check {
        of: usize,
        keys: u8,
    },
    Saga {
        of: usize,
        shape: u8,
        timeout: u32,
        known: bool,
    },
    Done {
        of: usize,
        branch: u32,
    },
    Withdraw {
        of: usize,
        request: u64,
    },
    Doom {
        of: usize,
        branch: u32,
    },
    Blocked {
        of: usize,
    },
    Commit {
        of: usize,
    },
    RollBack {
        of: usize,
    },
    Finish {
        of: usize,
        branch: u32,
        outcome: u8,
        stale: bool,
    },
    Repair {
        of: usize,
        verb: u8,
    },
    Subscribe {
        name: &'static str,
    },
    Publish {
        keys: u8,
    },
    Unsubscribe {
        name: &'static str,
    },
    Pass {
        ms: u64,
    },
    Renew,
    TakeOffice,
}

fn step() -> impl Strategy<Value = Step> {
    let of = 0..6_usize;
    prop_oneof![
        4 => (1..5_000_u32, any::<bool>()).prop_map(|(timeout, nested)| Step::Begin { timeout, nested }),
        3 => (any::<u8>(), 1..5_000_u32).prop_map(|(shape, timeout)| Step::BeginKeyed { shape, timeout }),
        5 => (of.clone(), any::<u8>()).prop_map(|(of, shape)| Step::Lock { of, shape }),
        3 => of.clone().prop_map(|of| Step::UnderLock { of }),
        1 => of.clone().prop_map(|of| Step::RenewLock { of }),
        3 => (of.clone(), any::<u8>()).prop_map(|(of, shape)| Step::Claim { of, shape }),
        2 => of.clone().prop_map(|of| Step::AddBranch { of }),
        6 => (of.clone(), prop::sample::select(vec!["a", "b"]), any::<bool>()).prop_map(
            |(of, resource, commits_last)| Step::Hold { of, resource, commits_last }),
        8 => (of.clone(), any::<bool>(), (0..16_u8, any::<u8>()), 0..400_u32, any::<bool>(), 0..9_u8).prop_map(
            |(of, resource, (keys, modes), wait, local, known)| Step::Register { of, resource, keys, modes, wait, local, known: known > 0 }),
        5 => (of.clone(), prop::sample::select(&Mode::ALL[..]), prop::sample::select(vec!["freeze", "ship", "a", "never-named"]), 0..9_u8).prop_map(
            |(of, mode, action, known)| Step::Act { of, mode, action, known: known > 0 }),
        3 => (of.clone(), any::<u8>(), 1..3_000_u32, 0..9_u8).prop_map(|(of, shape, timeout, known)|
            Step::Saga { of, shape, timeout, known: known > 0 }),
        2 => (of.clone(), 0..16_u8).prop_map(|(of, keys)| Step::Check { of, keys }),
        8 => (of.clone(), 1..5_u32).prop_map(|(of, branch)| Step::Done { of, branch }),
        2 => (of.clone(), 1..60_u64).prop_map(|(of, request)| Step::Withdraw { of, request }),
        1 => (of.clone(), 1..4_u32).prop_map(|(of, branch)| Step::Doom { of, branch }),
        2 => of.clone().prop_map(|of| Step::Blocked { of }),
        4 => of.clone().prop_map(|of| Step::Commit { of }),
        3 => of.clone().prop_map(|of| Step::RollBack { of }),
        8 => (of.clone(), 1..5_u32, 0..14_u8, any::<bool>()).prop_map(
            |(of, branch, outcome, stale)| Step::Finish { of, branch, outcome, stale }),
        1 => (of, 0..4_u8).prop_map(|(of, verb)| Step::Repair { of, verb }),
        1 => prop::sample::select(vec!["ship", "mail"]).prop_map(|name| Step::Subscribe { name }),
        4 => any::<u8>().prop_map(|keys| Step::Publish { keys }),
        1 => prop::sample::select(vec!["ship", "mail"]).prop_map(|name| Step::Unsubscribe { name }),
        4 => (1..1_500_u64).prop_map(|ms| Step::Pass { ms }),
        2 => Just(Step::Renew),
        1 => Just(Step::TakeOffice),
    ]
}

struct Run {
    world: World,
    xids: Vec<Xid>,
}

impl Run {
    fn pick(&mut self, of: usize) -> Xid {
        match self.xids.len() {
            0 => self.world.next_xid(),
            n => self.xids[n - 1 - of.min(n - 1)],
        }
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Begin { timeout, nested } => {
                let parent = nested.then(|| self.xids.last().copied()).flatten();
                let xid = self.world.next_xid();
                self.xids.push(xid);
                self.world.begin_reply(xid, timeout, parent);
            }
            Step::BeginKeyed { shape, timeout } => self.begin_keyed(shape, timeout),
            Step::Lock { of, shape } => self.lock(of, shape),
            Step::UnderLock { of } => {
                let lock = self.pick(of);
                self.xids.push(self.world.begin_named("work", Some(lock)).0);
            }
            Step::RenewLock { of } => {
                let xid = self.pick(of);
                self.world.apply(Command::RenewLock(RenewLock { xid }));
            }
            Step::Claim { of, shape } => {
                let xid = self.pick(of);
                self.world
                    .claim(xid, ["k", "l"][usize::from(shape & 1)], (shape & 2).into());
                if shape & 4 != 0 {
                    self.world.commit_with(xid, b"result");
                }
            }
            Step::Hold {
                of,
                resource,
                commits_last,
            } => {
                let xid = self.pick(of);
                self.world.hold(xid, resource, commits_last);
            }
            Step::AddBranch { of } => {
                let (xid, request, branch) =
                    (self.pick(of), self.world.request(), keyed::called("c"));
                self.world.apply(Command::AddBranch(AddBranch {
                    xid,
                    request,
                    branch,
                }));
            }
            Step::Register {
                of,
                resource,
                keys,
                modes,
                wait,
                local,
                known,
            } => {
                let xid = if known {
                    self.pick(of)
                } else {
                    self.world.next_xid()
                };
                let keys: Vec<&str> = ["1", "2", "3", "4"]
                    .into_iter()
                    .enumerate()
                    .filter_map(|(i, key)| (keys >> i & 1 == 1).then_some(key))
                    .collect();
                let name = if resource { "a" } else { "b" };
                let mut registration = self.world.registration(xid, name, &keys);
                for (i, lock) in registration.locks.iter_mut().enumerate() {
                    lock.mode = match modes >> (2 * i) & 3 {
                        0 | 1 => LockMode::Exclusive,
                        2 => LockMode::Shared,
                        _ => escrow([-3, -1, 1, 3][of % 4], 5),
                    };
                }
                registration.wait_limit_ms = wait;
                registration.holds_local_locks = local;
                self.world.apply(Command::RegisterBranch(registration));
            }
            Step::Act {
                of,
                mode,
                action,
                known,
            } => {
                let xid = if known {
                    self.pick(of)
                } else {
                    self.world.next_xid()
                };
                let mut registration = self.world.action(xid, mode, action);
                registration.can_keep_open = mode == Mode::Xa && of < 4;
                self.world.apply(Command::RegisterBranch(registration));
            }
            Step::Saga {
                of,
                shape,
                timeout,
                known,
            } => {
                let xid = if known {
                    self.pick(of)
                } else {
                    self.world.next_xid()
                };
                let plan = self.plan(xid, shape, timeout);
                self.world.apply(Command::StartSaga(plan));
            }
            Step::Check { of, keys } => {
                let request = self.world.request();
                let xid = match keys % 5 {
                    0 => Xid::outside(request),
                    _ => self.pick(of),
                };
                let check = CheckLocks {
                    xid,
                    request,
                    resource: "a".into(),
                    locks: (0..=of % 3)
                        .map(|i| LockKey::from(&[b'1' + (keys + i as u8) % 4][..]))
                        .collect::<BTreeSet<_>>()
                        .into_iter()
                        .collect(),
                    shared: keys % 3 == 0,
                    wait_limit_ms: 200,
                    holds_local_locks: keys > 7,
                };
                self.world.apply(Command::CheckLocks(check));
            }
            Step::Done { of, branch } => {
                let xid = self.pick(of);
                self.world.done(xid, BranchId(branch));
            }
            Step::Withdraw { of, request } => {
                let request = RequestId {
                    process: AGENT,
                    sequence: request,
                };
                let xid = match request.sequence % 3 {
                    0 => Xid::outside(request),
                    _ => self.pick(of),
                };
                let withdraw = WithdrawBranch { xid, request };
                self.world.apply(Command::WithdrawBranch(withdraw));
            }
            Step::Doom { of, branch } => {
                let xid = self.pick(of);
                let detail = String::new();
                self.world.apply(Command::DoomBranch(DoomBranch {
                    xid,
                    branch: BranchId(branch),
                    detail,
                }));
            }
            Step::Blocked { of } => {
                let xid = self.pick(of);
                let state = self.world.state.clone();
                let reply = self.world.apply(Command::Blocked(Blocked { xid }));
                assert_eq!(reply, Reply::Ok);
                let changed = state.transaction(xid) != self.world.state.transaction(xid)
                    || state.counts() != self.world.state.counts();
                assert!(
                    state.holds_up(xid) || !changed,
                    "without a request to refuse nothing changes"
                );
                assert!(!self.world.state.holds_up(xid), "they are all refused");
            }
            Step::Commit { of } => {
                let xid = self.pick(of);
                self.world.commit(xid);
            }
            Step::RollBack { of } => {
                let xid = self.pick(of);
                self.world.roll_back(xid);
            }
            Step::Finish {
                of,
                branch,
                outcome,
                stale,
            } => self.finish(of, BranchId(branch), outcome, stale),
            Step::Repair { of, verb } => {
                let verb = [
                    RepairVerb::Retry,
                    RepairVerb::Apply,
                    RepairVerb::Accept,
                    RepairVerb::Skip,
                ][verb as usize];
                let xid = self.pick(of);
                let (by, reason) = ("ada".into(), "why".into());
                self.world.apply(Command::Repair(Repair {
                    xid,
                    branch: None,
                    verb,
                    by,
                    reason,
                }));
            }
            Step::Subscribe { name } => drop(self.world.subscribe("paid", name)),
            Step::Publish { keys } => self.publish(keys),
            Step::Unsubscribe { name } => drop(self.world.remove_subscription(name)),
            Step::Pass { ms } => {
                self.world.pass(ms);
                self.world.expire_now();
            }
            Step::Renew => drop(self.world.renew()),
            Step::TakeOffice => drop(self.world.apply(Command::TakeOffice(TakeOffice::default()))),
        }
    }

    /// Begins a DTM-style transaction under one of eight caller-chosen keys. `shape` selects TCC, a
    /// message or a prepared message.
    fn begin_keyed(&mut self, shape: u8, timeout: u32) {
        let mut begin = keyed::sample_begin(
            self.world.next_xid(),
            CLIENT,
            &std::format!("{}", shape & 7),
        );
        (begin.timeout_ms, begin.keyed.in_turn) = (timeout.into(), shape & 8 != 0);
        match shape >> 4 & 3 {
            0 => begin.plan = None,
            1 => begin.plan = Some(vec![]),
            _ => {}
        }
        self.xids.push(begin.xid);
        self.world.apply(Command::BeginKeyed(begin.into()));
    }

    fn lock(&mut self, of: usize, shape: u8) {
        let sharings = [
            Sharing::Exclusive,
            Sharing::Shared,
            Sharing::Permits(1),
            Sharing::Permits(2),
        ];
        let (sharing, name) = (
            sharings[usize::from(shape & 3)],
            if shape & 4 == 0 { "x" } else { "y" },
        );
        let under = (shape & 8 != 0).then(|| self.pick(of));
        let (xid, _) = self
            .world
            .lock(name, sharing, u32::from(shape & 48) * 40, under);
        self.xids.push(xid);
    }

    /// Publishes up to four messages, each with one of two keys or with none.
    fn publish(&mut self, keys: u8) {
        let keys = (0..=keys % 4).map(|at| match keys >> (2 * at) & 3 {
            0 => None,
            1 => Some("17"),
            _ => Some("18"),
        });
        let messages = keys.map(|key| super::messages::message("paid", key));
        let messages = messages.collect();
        self.world.publish(messages);
        let messages = self
            .world
            .state
            .transactions_after(self.xids.last().copied());
        let messages = messages.filter(|t| t.is_message()).map(Transaction::xid);
        self.xids.extend(messages.collect::<Vec<_>>());
    }

    fn plan(&mut self, xid: Xid, shape: u8, timeout: u32) -> StartSaga {
        // The dependency graphs of the saga steps: a chain, independent steps, a fan-out and a
        // diamond.
        let shapes: [&[&[u16]]; 4] = [
            &[&[], &[0], &[1]],
            &[&[], &[]],
            &[&[], &[0], &[0]],
            &[&[], &[0], &[0], &[1, 2]],
        ];
        let after = shapes[usize::from(shape % 4)].iter().enumerate();
        let steps = after.map(|(at, after)| {
            let mut step = super::saga::step(["a", "b", "c", "d"][at], after);
            step.callback = shape & 4 != 0;
            step.attempt_timeout_ms = timeout;
            if shape & 8 != 0 {
                step.on_trouble = OnTrouble::Forward;
            }
            step
        });
        let steps = steps.collect();
        self.world.plan(xid, steps, shape & 16 != 0)
    }

    fn finish(&mut self, of: usize, branch: BranchId, outcome: u8, stale: bool) {
        let xid = self.pick(of);
        let known = self
            .world
            .state
            .transaction(xid)
            .and_then(|t| t.branch(branch));
        let attempt = known.map_or(Attempt(1), Branch::attempt);
        let outcome = match outcome {
            0 => Outcome::Failed(problem("failed")),
            1 => Outcome::Unavailable(problem("down")),
            2 => Outcome::Stuck(problem("stuck")),
            3 => Outcome::Refused(problem("refused")),
            4 => Outcome::Later(problem("later"), 700),
            5..=7 => Outcome::Ran(Payload::from(&b"result"[..])),
            8 => Outcome::PreCommitted,
            9 => Outcome::Prepared,
            _ => Outcome::Finished,
        };
        let epoch = Epoch(self.world.state.epoch().0 - u64::from(stale));
        self.world.apply(Command::FinishBranch(FinishBranch {
            xid,
            branch,
            attempt,
            epoch,
            outcome,
        }));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(
        std::env::var("ACCEDE_TEST_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(64)
    ))]

    #[test]
    fn random_commands_preserve_invariants_and_terminate(steps in proptest::collection::vec(step(), 1..120), cut in 0..120_usize) {
        let mut run = Run { world: World::new(), xids: Vec::new() };
        for (i, step) in steps.iter().enumerate() {
            if i == cut {
                // Continue with a replica that was restored from a snapshot.
                let bytes = run.world.state.to_snapshot();
                run.world.state = State::from_snapshot(&bytes).expect("a snapshot that was just written decodes");
            }
            run.take(step);
        }
        // If every order succeeds, every transaction must end. Messages with the same key are
        // delivered one at a time, so allow one more round of orders for each.
        for _ in 0..40 + run.world.state.counts().committing {
            run.world.pass(limits::BACKOFF_CAP_MS);
            let mut owed = run.world.expire_now();
            owed.extend(run.world.state.resume());
            for (xid, branch, action, _) in orders(&owed) {
                let outcome = match action {
                    Action::PreCommit => Outcome::PreCommitted,
                    Action::Run => Outcome::Ran(Payload::default()),
                    Action::Prepare => Outcome::Prepared,
                    _ => Outcome::Finished,
                };
                // Skip messages that were already delivered, and therefore removed from the state.
                if run.world.state.whereabouts(xid) == Whereabouts::Known {
                    run.world.finish(xid, BranchId(branch), outcome);
                }
            }
            let stuck: Vec<Xid> = run.world.state.transactions_after(None)
                .filter(|t| matches!(t.status(), Status::Stuck(_))).map(Transaction::xid).collect();
            for xid in stuck {
                let (by, reason) = ("ada".into(), "why".into());
                let verb = RepairVerb::Retry;
                run.world.apply(Command::Repair(Repair { xid, branch: None, verb, by, reason }));
            }
        }
        let counts = run.world.state.counts();
        let open = counts.active + counts.delegated + counts.pre_committed + counts.committing + counts.rolling_back + counts.stuck;
        prop_assert_eq!((open, counts.row_locks, counts.waiting), (0, 0, 0));
    }

    #[test]
    fn damaged_snapshots_never_panic(steps in proptest::collection::vec(step(), 1..30), at in any::<prop::sample::Index>(), bit in 0..8_u8) {
        let mut run = Run { world: World::new(), xids: Vec::new() };
        for step in &steps {
            run.take(step);
        }
        let mut bytes = run.world.state.to_snapshot();
        let at = at.index(bytes.len());
        let _ = State::from_snapshot(&bytes[..at]);
        bytes[at] ^= 1 << bit;
        let _ = State::from_snapshot(&bytes);
    }
}
