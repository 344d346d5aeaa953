//! Explores every interleaving of two transactions with two branches each, including a restart and
//! duplicate messages at every point.
//!
//! `cargo test -p accede-core --test stories small_worlds -- --nocapture` prints how much was
//! explored. With `--features planted-bugs`, it checks that planted bugs are found, as
//! `./dev test --slow` does.

mod plot;
mod search;
mod stage;

#[cfg(feature = "planted-bugs")]
use accede_core::planted::{Bug, plant};
use plot::PLOTS;

#[cfg(not(feature = "planted-bugs"))]
#[test]
fn invariants_hold_in_every_interleaving() {
    let (mut states, mut runs) = (0, 0);
    for plot in PLOTS {
        match search::explore(plot) {
            Ok(seen) => {
                println!(
                    "{:>7} states {:>22} runs: {}",
                    seen.states, seen.runs, plot.name
                );
                states += seen.states;
                runs += seen.runs;
            }
            Err(story) => panic!("{}:\n\n{story}", plot.name),
        }
    }
    println!("{states:>7} states {runs:>22} runs: all together");
}

/// The deliberately injected bugs that this search detects, each with text that its first
/// counterexample must contain. The simulator finds the other bugs.
#[cfg(feature = "planted-bugs")]
const FINDINGS: [(Bug, &str); 20] = [
    (Bug::LockLostInSnapshot, "broken: "),
    (Bug::DeadlineLostInSnapshot, "broken: "),
    (Bug::LateOutcomeCounts, "a repeated message changes"),
    (Bug::WaiterSkipped, "which came earlier"),
    (Bug::WaiterForgotten, "waits for nothing"),
    (Bug::AttemptReused, "but no agent has that attempt"),
    (Bug::DecidedTwice, "is decided twice"),
    (Bug::RequestIdsForgotten, "after Registered"),
    (Bug::LocksReleasedTooEarly, "loses its rows before"),
    (Bug::CommitWithoutDone, "although branch 1 was not done"),
    (Bug::OrdersLostInRestart, "would forget an order"),
    (Bug::UndoneInWrongOrder, "is undone before later ones"),
    (Bug::ReadersIgnored, "gets a row that B holds"),
    (Bug::EscrowUnbounded, "gets a row that A holds"),
    (Bug::PreCommitSkipped, "before the others have heard"),
    (Bug::PreCommitBeforeDecision, "against the decision"),
    (Bug::CompensatedInStartOrder, "is undone before later ones"),
    (Bug::StepTooEarly, "is run too early"),
    (Bug::StepInFlightForgotten, "is never compensated"),
    // With this bug, a saga step's duplicated result is mistaken for the success of its
    // compensation.
    (
        Bug::LateStepEndsCompensation,
        "outcome: Ran(Payload(0 bytes)) }) repeated: ",
    ),
];

/// A planted bug affects the whole process, so no other test may run concurrently with this one.
#[cfg(feature = "planted-bugs")]
#[test]
fn exhaustive_search_finds_the_deliberately_injected_bugs() {
    for (bug, finding) in FINDINGS {
        plant(Some(bug));
        let mut stories = PLOTS.iter().filter_map(|plot| {
            let story = search::explore(plot).err()?;
            Some(format!("{}\n{story}", plot.name))
        });
        let story = stories.next().unwrap_or_default();
        assert!(story.contains(finding), "{}:\n\n{story}", bug.name());
        println!("{}:\n\n{story}\n", bug.name());
    }
    plant(None);
}
