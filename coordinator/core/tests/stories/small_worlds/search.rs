//! Searches all interleavings breadth-first, visiting each state once.

use std::{
    collections::{HashMap, hash_map},
    fmt::Write as _,
};

use accede_core::*;

use crate::{
    small_worlds::plot::Plot,
    small_worlds::stage::{Move, Stage},
    story::{ScenarioResult, World},
};

/// The size of a completed search.
pub(crate) struct Seen {
    /// The number of distinct combined states of the coordinator, clients and agents.
    pub(crate) states: usize,
    /// The number of distinct move sequences from the initial state to a final one.
    pub(crate) runs: u128,
}

/// A state and how it was reached.
struct Node {
    world: World,
    stage: Stage,
    runs: u128,
    /// The index in [`Traces`] of the move that led to this state.
    trace: Option<usize>,
}

/// All explored moves, each with the index of its predecessor.
type Traces = Vec<(Option<usize>, Move)>;
/// The states at one depth of the breadth-first search.
type Layer = HashMap<(Vec<u8>, Stage), Node>;

/// Explores every interleaving of the client, agent and fault actions that a configuration allows.
///
/// # Errors
///
/// The shortest scenario that violates an invariant.
pub(crate) fn explore(plot: &Plot) -> ScenarioResult<Seen> {
    let mut traces = Traces::new();
    let mut seen = Seen { states: 0, runs: 0 };
    let (world, stage) = Stage::new();
    let mut nodes = vec![Node {
        world,
        stage,
        runs: 1,
        trace: None,
    }];
    while !nodes.is_empty() {
        seen.states += nodes.len();
        let mut next = Layer::new();
        for node in nodes {
            let moves = node.stage.moves(plot, &node.world);
            if moves.is_empty() {
                seen.runs += node.runs;
                check_termination(plot, &node)
                    .map_err(|e| counterexample(plot, &traces, node.trace, &e))?;
            }
            for step in moves {
                traces.push((node.trace, step));
                let trace = Some(traces.len() - 1);
                explore_move(plot, &node, step, trace, &mut next)
                    .map_err(|e| counterexample(plot, &traces, trace, &e))?;
            }
        }
        nodes = next.into_values().collect();
    }
    Ok(seen)
}

fn explore_move(
    plot: &Plot,
    from: &Node,
    step: Move,
    trace: Option<usize>,
    next: &mut Layer,
) -> ScenarioResult<()> {
    let (mut world, mut stage) = (from.world.clone(), from.stage.clone());
    let output = world.execute(&Stage::line(plot, step))?;
    stage.take(step, &output, &mut world);
    let key = (world.state.fingerprint(), stage.clone());
    match next.entry(key) {
        hash_map::Entry::Occupied(mut known) => known.get_mut().runs += from.runs,
        hash_map::Entry::Vacant(new) => {
            let snapshot = world.state.to_snapshot();
            if step == Move::Restart && world.replayed().to_snapshot() != snapshot {
                return Err("a restart from the log makes another state".into());
            }
            check_state(&mut world, &stage, &snapshot)?;
            new.insert(Node {
                world,
                stage,
                runs: from.runs,
                trace,
            });
        }
    }
    Ok(())
}

/// Checks the invariants of one explored state that the per-entry checker, `Ledger`, does not
/// cover.
fn check_state(world: &mut World, stage: &Stage, bytes: &[u8]) -> ScenarioResult<()> {
    let owed = world.state.resume();
    let mut orders = 0;
    for effect in &owed {
        let Effect::Order(order) = effect else {
            continue;
        };
        orders += 1;
        if !stage.has(order, world) {
            return Err(format!("{order:?} is owed, but no agent has that attempt"));
        }
    }
    let branches = world
        .state
        .transactions_after(None)
        .flat_map(Transaction::branches);
    let runs = |b: &Branch| b.status() == BranchStatus::Registered && b.action() == Action::Run;
    let asked = |b: &Branch| b.status() == BranchStatus::Finishing || runs(b);
    let out = |b: &&Branch| asked(b) && b.next_attempt_at().is_none();
    if branches.filter(out).count() != orders {
        return Err("a new leader would forget an order".into());
    }
    check_duplicates_are_harmless(world, bytes)
}

/// Redelivers every command sent so far, and checks that each gets the same reply and has no
/// effect.
fn check_duplicates_are_harmless(world: &World, bytes: &[u8]) -> ScenarioResult<()> {
    let mut state = world.state.clone();
    let mut effects = Effects::new();
    let (last, _) = world.log.last().expect("a world begins with entries");
    for (entry, answer) in &world.log {
        if entry.command.xid().is_none() {
            continue;
        }
        // This request timed out waiting for its begin, so resending it would be a new attempt.
        if *answer == Reply::Refused(Rejection::NotBegun) {
            continue;
        }
        let mut repeat = Entry::clone(entry);
        (repeat.index, repeat.at, repeat.wall) = (state.epoch().0, state.now(), last.wall);
        let reply = state.apply(repeat, &mut effects);
        let withdrawn = reply == Reply::Refused(Rejection::Withdrawn);
        // A repeated `StartSaga` reports the saga's current progress, so its reply may differ.
        let asked_again = matches!(entry.command, Command::StartSaga(_));
        if reply != *answer && !withdrawn && !asked_again {
            return Err(format!(
                "{:?} repeated: {reply:?} after {answer:?}",
                entry.command
            ));
        }
        if !effects.is_empty() {
            return Err(format!("{:?} repeated: {effects:?}", entry.command));
        }
    }
    if state.to_snapshot() != bytes {
        return Err("a repeated message changes the state".into());
    }
    Ok(())
}

/// Checks that, from a state with no moves left, every transaction ends and is removed from the
/// state if time passes and all orders succeed.
fn check_termination(plot: &Plot, node: &Node) -> ScenarioResult<()> {
    let (mut world, mut stage) = (node.world.clone(), node.stage.clone());
    let open = |world: &World| {
        let counts = world.state.counts();
        counts.active
            + counts.delegated
            + counts.pre_committed
            + counts.committing
            + counts.rolling_back
            + counts.stuck
    };
    for _ in 0..40 {
        if open(&world) == 0 {
            break;
        }
        let mut moves = vec![Move::Pass];
        moves.extend(stage.answer_all());
        for step in moves {
            let output = world.execute(&Stage::line(plot, step))?;
            stage.take(step, &output, &mut world);
        }
    }
    let counts = world.state.counts();
    if (open(&world), counts.row_locks, counts.waiting) != (0, 0, 0) {
        return Err(format!("it does not come to an end: {counts:?}"));
    }
    for transaction in world.state.transactions_after(None) {
        let alike =
            |b: &Branch| matches!(b.status(), BranchStatus::Finished | BranchStatus::Withdrawn);
        if !transaction.branches().iter().all(alike) {
            return Err(format!(
                "the branches of {} end differently",
                transaction.xid()
            ));
        }
    }
    check_compensations(&stage, &mut world)?;
    for line in ["kill front", "kill back", "pass 10min"] {
        world.execute(line)?;
    }
    match world.state.transactions_after(None).next() {
        None => Ok(()),
        Some(left) => Err(format!("{} is never forgotten", left.xid())),
    }
}

/// Checks that every step that was ordered in a rolled-back saga was also compensated.
fn check_compensations(stage: &Stage, world: &mut World) -> ScenarioResult<()> {
    let back = |t: &&Transaction| t.decision() == Some(Decision::RollBack);
    let ended = world.state.transactions_after(None).filter(back);
    let ended: Vec<Xid> = ended.map(Transaction::xid).collect();
    for xid in ended {
        if let Some(branch) = stage.uncompensated_step(xid, world) {
            return Err(format!("step {branch} of {xid} is never compensated"));
        }
    }
    Ok(())
}

/// Formats the moves that led to an error as a scenario.
fn counterexample(plot: &Plot, traces: &Traces, mut trace: Option<usize>, error: &str) -> String {
    let mut moves = Vec::new();
    while let Some((before, step)) = trace.map(|at| traces[at]) {
        moves.push(step);
        trace = before;
    }
    let (mut world, _) = Stage::new();
    let mut text = String::from("lease back\n");
    for step in moves.into_iter().rev() {
        let line = Stage::line(plot, step);
        let _ = writeln!(text, "{line}");
        let recorded = world.execute(&line).map(|output| world.recorded(&output));
        for line in recorded.unwrap_or_default() {
            let _ = writeln!(text, "  {line}");
        }
    }
    text + "broken: " + &world.named(error)
}
