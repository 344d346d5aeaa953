//! Measures the cost that a message adds to its local transaction.

use std::{path::Path, sync::Arc, time::Duration};

use super::{Figures, Options, WARM_UP, Workload, body, fixture::Fixture};
use crate::{
    quiet::DiskGate,
    repeat,
    report::{Sample, median, progress},
};

/// The interval at which the two loads alternate. It is short, because the speed of a shared
/// machine changes within seconds.
const TURN: Duration = Duration::from_millis(250);

/// Returns a result row for each number of tasks.
///
/// # Errors
/// Fails if a server does not start or a transaction fails.
pub(super) async fn rows(
    options: &Options,
    accede: &Path,
    gate: &mut DiskGate,
) -> anyhow::Result<Vec<Figures>> {
    let fixture = Arc::new(Fixture::start(accede).await?);
    let mut rows = Vec::new();
    for &tasks in &options.concurrency {
        let (mut with, mut without) = (Vec::new(), Vec::new());
        for round in 1..=options.rounds {
            let noisy = gate.wait().await?;
            let [plain, with_message] = measure(&fixture, options, tasks).await?;
            progress(format!(
                "publish, concurrency {tasks}, round {round} of {}: {with_message:.0}/s with a \
                 message, {plain:.0}/s without",
                options.rounds,
            ));
            for (samples, value) in [(&mut without, plain), (&mut with, with_message)] {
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
    if let Some(fixture) = Arc::into_inner(fixture) {
        fixture.stop().await?;
    }
    Ok(rows)
}

/// Returns the local transactions per second, without a message and with one.
async fn measure(
    fixture: &Arc<Fixture>,
    options: &Options,
    tasks: u32,
) -> anyhow::Result<[f64; 2]> {
    let clean_up = "TRUNCATE accede_outbox; VACUUM stock; CHECKPOINT";
    fixture.run(clean_up).await?;
    load(fixture, WARM_UP, tasks, true).await?;
    let (turns, mut means) = (options.time().div_duration_f64(TURN), [0.0; 2]);
    for _ in 0..turns as u32 {
        for (mean, has_message) in means.iter_mut().zip([false, true]) {
            *mean += load(fixture, TURN, tasks, has_message).await? / turns;
        }
    }
    Ok(means)
}

async fn load(
    fixture: &Arc<Fixture>,
    time: Duration,
    tasks: u32,
    has_message: bool,
) -> anyhow::Result<f64> {
    let fixture = Arc::clone(fixture);
    let change = move || {
        let fixture = Arc::clone(&fixture);
        async move {
            Ok(fixture
                .change(has_message.then(|| vec![b'x'; body::BYTES]))
                .await?)
        }
    };
    repeat::per_second(tasks, time, change).await
}
