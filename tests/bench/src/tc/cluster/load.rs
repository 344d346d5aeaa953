//! Throughput with a fixed number of transactions in flight, and under overload.

use std::{path::Path, time::Duration};

use anyhow::Context as _;

use super::{Bench, Log};
use crate::{
    coordinator::Coordinator,
    report::progress,
    tc::{Measured, load::Load, with_load},
};

/// The number of transactions in flight that saturates a coordinator.
const SATURATED: usize = 1024;

const LOGS: [Log; 3] = [Log::OneNode, Log::ThreeNodes, Log::Store];

/// The figures of one round, each with its label. The first is a rate.
type NamedFigures = Vec<(&'static str, f64)>;

impl Bench<'_> {
    pub(super) async fn throughput(&mut self) -> anyhow::Result<()> {
        for &in_flight in &self.options.in_flight {
            let (load, time) = (format!("{in_flight} in flight"), self.time());
            let measure = async |all: &[Coordinator]| steady(all, in_flight, time).await;
            self.compare_logs(&load, measure).await?;
        }
        Ok(())
    }

    pub(super) async fn overload(&mut self) -> anyhow::Result<()> {
        let time = self.time();
        self.compare_logs("overload", async |all| overload(all, time).await)
            .await
    }

    pub(super) async fn against_baseline(&mut self, baseline: &Path) -> anyhow::Result<()> {
        for &in_flight in &self.options.in_flight {
            let (load, time) = (format!("{in_flight} in flight"), self.time());
            for log in [Log::OneNode, Log::ThreeNodes] {
                let measure = async |all: &[Coordinator]| steady(all, in_flight, time).await;
                let [own, other] = self
                    .in_turns(&load, [(log, self.accede), (log, baseline)], measure)
                    .await?;
                let rates = other.iter().map(|round| round[0].1);
                self.note(format!("{load}: the baseline's transactions/s"), log, rates);
                self.note(
                    format!("{load}: ratio to the baseline"),
                    log,
                    ratios(&own, &other),
                );
            }
        }
        Ok(())
    }

    async fn compare_logs(
        &mut self,
        load: &str,
        measure: impl AsyncFn(&[Coordinator]) -> anyhow::Result<NamedFigures>,
    ) -> anyhow::Result<()> {
        let all = self
            .in_turns(load, LOGS.map(|log| (log, self.accede)), measure)
            .await?;
        for (log, rounds) in LOGS.into_iter().zip(&all) {
            for (at, (name, _)) in rounds[0].iter().enumerate() {
                self.note(
                    format!("{load}: {name}"),
                    log,
                    rounds.iter().map(|round| round[at].1),
                );
            }
        }
        for (log, rounds) in LOGS.into_iter().zip(&all).skip(1) {
            self.note(
                format!("{load}: ratio to 1 node"),
                log,
                ratios(rounds, &all[0]),
            );
        }
        Ok(())
    }

    /// Returns the rounds of each log and program. Another one goes first in each round.
    async fn in_turns<const N: usize>(
        &self,
        load: &str,
        setups: [(Log, &Path); N],
        measure: impl AsyncFn(&[Coordinator]) -> anyhow::Result<NamedFigures>,
    ) -> anyhow::Result<[Vec<NamedFigures>; N]> {
        let mut all = setups.map(|_| Vec::new());
        for round in 0..self.options.rounds as usize {
            for at in (round..round + N).map(|turn| turn % N) {
                let (log, program) = setups[at];
                let figures = self.once(log, program, &measure).await?;
                progress(format!(
                    "{load}, round {}, {log:?} of {}: {:.0}/s",
                    round + 1,
                    program.display(),
                    figures[0].1
                ));
                all[at].push(figures);
            }
        }
        Ok(all)
    }

    /// Measures coordinators that it starts for the purpose.
    pub(super) async fn once(
        &self,
        log: Log,
        program: &Path,
        measure: impl AsyncFn(&[Coordinator]) -> anyhow::Result<NamedFigures>,
    ) -> anyhow::Result<NamedFigures> {
        let members = self.start(log, program, "KILL").await?;
        let figures = measure(&members).await.with_context(|| members[0].tail())?;
        for member in members {
            member.stop().await?;
        }
        Ok(figures)
    }
}

/// The ratio of the two rates in each round.
fn ratios(own: &[NamedFigures], other: &[NamedFigures]) -> impl Iterator<Item = f64> {
    own.iter()
        .zip(other)
        .map(|(own, other)| own[0].1 / other[0].1)
}

pub(super) async fn steady(
    members: &[Coordinator],
    in_flight: u64,
    time: Duration,
) -> anyhow::Result<NamedFigures> {
    let measured = with_load(&members[0].address, in_flight as usize, time, members).await;
    measured.map(named)
}

fn named(measured: Measured) -> NamedFigures {
    vec![
        ("transactions/s", measured.transactions_per_s),
        ("p50 µs", measured.p50_us),
        ("p99 µs", measured.p99_us),
        ("fsyncs each", measured.fsyncs_each),
        ("messages with clients each", measured.messages_each),
        (
            "messages between members each",
            measured.member_messages_each,
        ),
    ]
}

async fn overload(members: &[Coordinator], time: Duration) -> anyhow::Result<NamedFigures> {
    let leader = &members[0].address;
    let busy = with_load(leader, SATURATED, time, &[])
        .await?
        .transactions_per_s;
    let load = Load::open_loop(leader).await?;
    // Overload queues more requests and so batches them into larger log entries. The best rate may
    // therefore exceed `busy`, which was measured with a fixed number in flight.
    let best = busy.max(load.offer(1.5 * busy, time).await?);
    load.offer(3.0 * best, time / 2).await?;
    load.reset_latency();
    let finished = load.offer(3.0 * best, time).await?;
    Ok(vec![
        ("best/s", best),
        ("finished/s", finished),
        ("share of the best", finished / best),
        ("p99 µs", load.latency().value_at_quantile(0.99) as f64),
    ])
}
