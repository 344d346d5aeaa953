//! Measures latency from the local transaction to the subscriber at a steady rate.

use std::{path::Path, sync::Arc, time::Duration};

use tokio::{task::JoinSet, time::sleep_until};

use super::{
    Figures, Options, Round, Workload, body,
    place::Place,
    session::{Session, TOPIC},
};
use crate::{clock, report::progress};

/// Tasks that write, each with a connection.
const TASKS: u32 = 16;

/// A row for each pace.
///
/// # Errors
/// When something does not come up, or a transaction fails.
pub(super) async fn rows(
    options: &Options,
    accede: &Path,
    workload: Workload,
) -> anyhow::Result<Vec<Figures>> {
    let place = Arc::new(Place::start(accede).await?);
    place.release().await?;
    let mut subscriber = Session::subscriber(&place.coordinator.address).await?;
    let mut rows = Vec::new();
    for &pace in &options.pace {
        let mut rounds = Vec::new();
        for round in 1..=options.rounds {
            place.run("VACUUM stock; VACUUM accede_outbox").await?;
            let measured = measure(&place, &mut subscriber, workload, pace, options.time()).await?;
            progress(format!(
                "{workload:?}, {pace}/s, round {round} of {}: {:.0}/s, median {} µs",
                options.rounds,
                measured.per_s,
                measured.latency.value_at_quantile(0.5)
            ));
            rounds.push(measured);
        }
        rows.push(Figures::of(workload, pace, &rounds));
    }
    subscriber.close();
    if let Some(place) = Arc::into_inner(place) {
        place.stop().await?;
    }
    Ok(rows)
}

async fn measure(
    place: &Arc<Place>,
    subscriber: &mut Session,
    workload: Workload,
    pace: u64,
    time: Duration,
) -> anyhow::Result<Round> {
    // Not lent for each statement: sqlx's pool would add two round trips.
    let mut connections = Vec::new();
    for _ in 0..TASKS {
        connections.push(place.plain.acquire().await?);
    }
    let start = clock::now();
    let each = Duration::from_secs_f64(f64::from(TASKS) / pace as f64);
    let turns = (time.as_secs_f64() / each.as_secs_f64()) as u32;
    let mut running = JoinSet::new();
    for (task, mut connection) in (0..).zip(connections) {
        let place = Arc::clone(place);
        running.spawn(async move {
            for turn in 0..turns {
                let due = start + each * turn + each * task / TASKS;
                sleep_until(due.into()).await;
                match workload {
                    Workload::Inserted => {
                        let insert =
                            sqlx::query("INSERT INTO accede_outbox (topic, body) VALUES ($1, $2)");
                        insert
                            .bind(TOPIC)
                            .bind(body::written(start))
                            .execute(&mut *connection)
                            .await?;
                    }
                    _ => place.change(Some(body::written(start)), false).await?,
                }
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
