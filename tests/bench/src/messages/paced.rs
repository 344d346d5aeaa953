//! Measures latency from the local transaction to the subscriber at a steady rate.

use std::{path::Path, sync::Arc, time::Duration};

use tokio::{task::JoinSet, time::sleep_until};

use super::{Figures, Options, Round, Workload, body, fixture::Fixture, session::Session};
use crate::{clock, report::progress};

/// The number of publishing tasks, each with its own connection.
const TASKS: u32 = 16;

/// Returns a result row for each publishing rate.
///
/// # Errors
/// Fails if a server does not start or a transaction fails.
pub(super) async fn rows(options: &Options, accede: &Path) -> anyhow::Result<Vec<Figures>> {
    let fixture = Arc::new(Fixture::start(accede).await?);
    fixture.release().await?;
    let mut subscriber = Session::subscriber(&fixture.coordinator.address).await?;
    let mut rows = Vec::new();
    for &pace in &options.pace {
        let mut rounds = Vec::new();
        for round in 1..=options.rounds {
            fixture.run("VACUUM stock; VACUUM accede_outbox").await?;
            let measured = measure(&fixture, &mut subscriber, pace, options.time()).await?;
            progress(format!(
                "paced, {pace}/s, round {round} of {}: {:.0}/s, median {} µs",
                options.rounds,
                measured.per_s,
                measured.latency.value_at_quantile(0.5)
            ));
            rounds.push(measured);
        }
        rows.push(Figures::of(Workload::Paced, pace, &rounds));
    }
    subscriber.close();
    if let Some(fixture) = Arc::into_inner(fixture) {
        fixture.stop().await?;
    }
    Ok(rows)
}

async fn measure(
    fixture: &Arc<Fixture>,
    subscriber: &mut Session,
    pace: u64,
    time: Duration,
) -> anyhow::Result<Round> {
    let start = clock::now();
    let interval = Duration::from_secs_f64(f64::from(TASKS) / pace as f64);
    let turns = (time.as_secs_f64() / interval.as_secs_f64()) as u32;
    let mut running = JoinSet::new();
    for task in 0..TASKS {
        let fixture = Arc::clone(fixture);
        running.spawn(async move {
            for turn in 0..turns {
                let due = start + interval * turn + interval * task / TASKS;
                sleep_until(due.into()).await;
                fixture.change(Some(body::written(start))).await?;
            }
            anyhow::Ok(())
        });
    }
    let mut round = Round::new()?;
    while round.latency.len() < u64::from(turns * TASKS) {
        for message in subscriber.next().await?.messages {
            round.record(body::age(start, &message.body)?);
        }
    }
    let round = round.over(clock::now() - start);
    while let Some(ended) = running.join_next().await {
        ended??;
    }
    Ok(round)
}
