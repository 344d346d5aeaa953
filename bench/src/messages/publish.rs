//! What a message costs the local transaction that writes it.

use std::{path::Path, sync::Arc, time::Duration};

use super::{Figures, Options, WARM_UP, Workload, body, place::Place};
use crate::{
    quiet::Gate,
    repeat,
    report::{Sample, median, progress},
};

/// A row for each number of tasks.
///
/// # Errors
/// When something does not come up, or a transaction fails.
pub(super) async fn rows(
    options: &Options,
    accede: &Path,
    gate: &mut Gate,
) -> anyhow::Result<Vec<Figures>> {
    let place = Arc::new(Place::start(accede).await?);
    let mut rows = Vec::new();
    for &tasks in &options.concurrency {
        let (mut with, mut without) = (Vec::new(), Vec::new());
        for round in 1..=options.rounds {
            for (tells, samples) in [(false, &mut without), (true, &mut with)] {
                let noisy = gate.wait().await?;
                let value = measure(&place, options, tasks, tells).await?;
                progress(format!(
                    "publish, {tasks} at once, round {round} of {}, {}: {value:.0}/s",
                    options.rounds,
                    if tells { "with a message" } else { "without" }
                ));
                samples.push(Sample { value, noisy });
            }
        }
        rows.push(Figures::compared(
            Workload::Publish,
            tasks.into(),
            median(with),
            median(without),
        ));
    }
    if let Some(place) = Arc::into_inner(place) {
        place.stop().await?;
    }
    Ok(rows)
}

/// Local transactions per second.
async fn measure(
    place: &Arc<Place>,
    options: &Options,
    tasks: u32,
    tells: bool,
) -> anyhow::Result<f64> {
    let tidy = "TRUNCATE accede_outbox; VACUUM stock; CHECKPOINT";
    place.run(tidy).await?;
    load(place, WARM_UP, tasks, tells).await?;
    load(place, options.time(), tasks, tells).await
}

async fn load(place: &Arc<Place>, time: Duration, tasks: u32, tells: bool) -> anyhow::Result<f64> {
    let place = Arc::clone(place);
    let change = move || {
        let place = Arc::clone(&place);
        async move { Ok(place.change(tells.then(|| vec![b'x'; body::BYTES])).await?) }
    };
    repeat::per_second(tasks, time, change).await
}
