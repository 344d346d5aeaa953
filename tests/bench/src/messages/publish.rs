//! Measures the cost that a message adds to its local transaction.

use std::{path::Path, sync::Arc, time::Duration};

use super::{Figures, Options, WARM_UP, Workload, body, place::Place};
use crate::{
    quiet::Gate,
    repeat,
    report::{Sample, median, progress},
};

/// The two loads take turns so often, because a shared machine changes its pace within seconds.
const TURN: Duration = Duration::from_millis(250);

/// A row for each number of tasks.
///
/// # Errors
/// When something does not come up, or a transaction fails.
pub(super) async fn rows(
    options: &Options,
    accede: &Path,
    workload: Workload,
    gate: &mut Gate,
) -> anyhow::Result<Vec<Figures>> {
    let place = Arc::new(Place::start(accede).await?);
    let mut rows = Vec::new();
    for &tasks in &options.concurrency {
        let (mut with, mut without) = (Vec::new(), Vec::new());
        for round in 1..=options.rounds {
            let noisy = gate.wait().await?;
            let [plain, telling] = measure(&place, options, tasks, workload).await?;
            progress(format!(
                "publish, concurrency {tasks}, round {round} of {}: {telling:.0}/s with a \
                 message, {plain:.0}/s without",
                options.rounds,
            ));
            for (samples, value) in [(&mut without, plain), (&mut with, telling)] {
                samples.push(Sample { value, noisy });
            }
        }
        rows.push(Figures::compared(
            workload,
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

/// Local transactions per second, without a message and with one.
async fn measure(
    place: &Arc<Place>,
    options: &Options,
    tasks: u32,
    workload: Workload,
) -> anyhow::Result<[f64; 2]> {
    let tidy = "TRUNCATE accede_outbox; VACUUM stock; CHECKPOINT";
    place.run(tidy).await?;
    load(place, WARM_UP, tasks, Some(workload)).await?;
    let (turns, mut means) = (options.time().div_duration_f64(TURN), [0.0; 2]);
    for _ in 0..turns as u32 {
        for (mean, tells) in means.iter_mut().zip([None, Some(workload)]) {
            *mean += load(place, TURN, tasks, tells).await? / turns;
        }
    }
    Ok(means)
}

async fn load(
    place: &Arc<Place>,
    time: Duration,
    tasks: u32,
    tells: Option<Workload>,
) -> anyhow::Result<f64> {
    let place = Arc::clone(place);
    let change = move || {
        let place = Arc::clone(&place);
        async move {
            Ok(place
                .change(
                    tells.map(|_| vec![b'x'; body::BYTES]),
                    tells == Some(Workload::Keyed),
                )
                .await?)
        }
    };
    repeat::per_second(tasks, time, change).await
}
