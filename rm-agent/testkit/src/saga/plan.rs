//! Converts a saga plan to the coordinator's format.

use accede_core::{OnTrouble, Payload, StepPlan};
use accede_proto::v1::{SagaStepPlan, saga_step_plan};
use accede_tm_client::Saga;

use super::Steps;

/// Converts a saga's plan to the coordinator's format. An error names the step that the kit cannot
/// run.
pub(super) fn read(saga: &Saga, steps: &Steps) -> Result<Vec<StepPlan>, String> {
    saga.plan()
        .iter()
        .map(|step| read_step(step, steps))
        .collect()
}

fn read_step(step: &SagaStepPlan, steps: &Steps) -> Result<StepPlan, String> {
    let name = &step.name;
    let (place, callback) = match &step.participant {
        Some(saga_step_plan::Participant::Action(action)) => (action, false),
        Some(saga_step_plan::Participant::Callback(url)) => (url, true),
        None => return Err(format!("step {name:?} has no participant")),
    };
    if !steps.participants.contains_key(place) {
        let what = if callback { "callback" } else { "step" };
        return Err(format!(
            "step {name:?} is run by {place:?}, which the trial does not know: add the {what} \
             to the trial"
        ));
    }
    let after = step.after.iter().map(|&at| u16::try_from(at));
    Ok(StepPlan {
        name: name.as_str().into(),
        resource: place.as_str().into(),
        callback,
        input: Payload::from(&step.input[..]),
        after: after
            .collect::<Result<_, _>>()
            .map_err(|_| format!("step {name:?} depends on a step that does not exist"))?,
        attempt_timeout_ms: step.attempt_timeout_ms,
        on_trouble: match step.on_trouble {
            Some(saga_step_plan::OnTrouble::BackwardAttempts(attempts)) => {
                OnTrouble::Backward { attempts }
            }
            Some(saga_step_plan::OnTrouble::Forward(_)) | None => OnTrouble::Forward,
        },
    })
}

/// Returns the names of a step's direct and indirect dependencies, in plan order.
pub(super) fn before(plan: &[StepPlan], at: usize) -> Vec<&str> {
    let mut follows = vec![false; plan.len()];
    follows[at] = true;
    for place in (0..=at).rev() {
        if follows[place] {
            for &earlier in &plan[place].after {
                follows[usize::from(earlier)] = true;
            }
        }
    }
    let earlier = plan[..at].iter().zip(follows);
    earlier
        .filter_map(|(step, follows)| follows.then_some(&*step.name))
        .collect()
}
