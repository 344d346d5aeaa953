//! Measures the coordinator alone: messages are published, made durable and delivered.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use accede_proto::v1;

use super::{
    Figures, Options, Round, WARM_UP, Workload, body,
    session::{Session, TOPIC},
};
use crate::{clock, coordinator::Coordinator, report::progress};

/// The maximum number of messages per request, equal to the relay's batch size.
const BATCH: usize = 500;

/// Returns a result row for each number of messages in flight.
///
/// # Errors
/// Fails if the coordinator does not start or refuses a message.
pub(super) async fn rows(options: &Options, accede: &Path) -> anyhow::Result<Vec<Figures>> {
    let mut rows = Vec::new();
    for &in_flight in &options.in_flight {
        let coordinator = Coordinator::start(accede).await?;
        let mut load = Load {
            session: Session::subscriber(&coordinator.address).await?,
            start: clock::now(),
            free: in_flight as usize,
        };
        load.run_for(WARM_UP).await?;
        let mut rounds = Vec::new();
        for round in 1..=options.rounds {
            let measured = load.run_for(options.time()).await?;
            progress(format!(
                "messages, {in_flight} in flight, round {round} of {}: {:.0}/s",
                options.rounds, measured.per_s
            ));
            rounds.push(measured);
        }
        load.session.close();
        coordinator.stop().await?;
        rows.push(Figures::of(Workload::Deliver, in_flight, &rounds));
    }
    Ok(rows)
}

struct Load {
    session: Session,
    start: Instant,
    /// How many more messages may be published. Each delivery frees one slot.
    free: usize,
}

impl Load {
    /// Publishes and receives messages for `time`.
    async fn run_for(&mut self, time: Duration) -> anyhow::Result<Round> {
        let mut round = Round::new()?;
        let begun = clock::now();
        while clock::now() - begun < time {
            while self.free > 0 {
                let some = self.free.min(BATCH);
                self.free -= some;
                self.session.publish(messages(self.start, some));
            }
            for message in self.session.next().await?.messages {
                round.record(body::age(self.start, &message.body)?);
                self.free += 1;
            }
        }
        Ok(round.over(clock::now() - begun))
    }
}

fn messages(start: Instant, count: usize) -> Vec<v1::OutgoingMessage> {
    let message = || v1::OutgoingMessage {
        message_id: rand::random::<u128>().to_be_bytes().to_vec().into(),
        topic: TOPIC.to_owned(),
        body: body::written(start).into(),
        ..Default::default()
    };
    std::iter::repeat_with(message).take(count).collect()
}
