//! Measures how fast the agent and a typical hand-written relay drain a full outbox.

use std::path::Path;

use accede_proto::v1;
use anyhow::bail;
use sqlx::Row as _;

use super::{Figures, Options, Workload, fixture::Fixture, session::Session};
use crate::{
    clock,
    report::{Sample, median, progress},
};

/// The number of messages in the full outbox.
const MESSAGES: u64 = 100_000;
/// The batch size of the hand-written relay, equal to the agent's.
const BATCH: usize = 500;

/// Compares the agent's relay with a hand-written one, in one result row.
///
/// # Errors
/// Fails if a server does not start or a message is refused.
pub(super) async fn rows(options: &Options, accede: &Path) -> anyhow::Result<Vec<Figures>> {
    let (mut agent, mut by_hand) = (Vec::new(), Vec::new());
    for round in 1..=options.rounds {
        // Use a new fixture in each round. An agent that has held the relay's lease would not
        // notice immediately that the hand-written relay has taken over.
        let fixture = Fixture::start(accede).await?;
        let mut subscriber = Session::subscriber(&fixture.coordinator.address).await?;
        fixture.fill(MESSAGES).await?;
        let sent = tokio::try_join!(relay_by_hand(&fixture), receive(&mut subscriber))?.1;
        by_hand.push(Sample::quiet(sent));
        fixture.fill(MESSAGES).await?;
        fixture.release().await?;
        let relayed = receive(&mut subscriber).await?;
        fixture.drained().await?;
        agent.push(Sample::quiet(relayed));
        progress(format!(
            "relay, round {round} of {}: {relayed:.0}/s, hand-written {sent:.0}/s",
            options.rounds
        ));
        subscriber.close();
        fixture.stop().await?;
    }
    Ok(vec![Figures::compared(
        Workload::Relay,
        1,
        median(agent),
        median(by_hand),
    )])
}

/// Receives all messages, and returns their rate from the first delivery on.
async fn receive(subscriber: &mut Session) -> anyhow::Result<f64> {
    let mut count = subscriber.next().await?.messages.len() as u64;
    let (first, start) = (count, clock::now());
    while count < MESSAGES {
        count += subscriber.next().await?.messages.len() as u64;
    }
    Ok((count - first) as f64 / (clock::now() - start).as_secs_f64())
}

/// Drains the outbox as most relays do: locks, sends and deletes each batch in one transaction.
async fn relay_by_hand(fixture: &Fixture) -> anyhow::Result<()> {
    let mut sender = Session::sender(&fixture.coordinator.address).await?;
    let select = format!(
        "SELECT id, uuid_send(message_id), topic, ordering_key, headers, body FROM accede_outbox \
         ORDER BY id LIMIT {BATCH} FOR UPDATE SKIP LOCKED"
    );
    loop {
        let mut tx = fixture.plain.begin().await?;
        let query = sqlx::query(sqlx::AssertSqlSafe(select.as_str()));
        let rows = query.fetch_all(&mut *tx).await?;
        if rows.is_empty() {
            sender.close();
            return Ok(());
        }
        let read = |row: &sqlx::postgres::PgRow| -> sqlx::Result<v1::OutgoingMessage> {
            Ok(v1::OutgoingMessage {
                message_id: row.try_get::<Vec<u8>, _>(1)?.into(),
                topic: row.try_get(2)?,
                key: row.try_get(3)?,
                headers: row.try_get::<Option<String>, _>(4)?.unwrap_or_default(),
                body: row.try_get::<Vec<u8>, _>(5)?.into(),
                ..Default::default()
            })
        };
        sender.publish(rows.iter().map(read).collect::<sqlx::Result<_>>()?);
        let mut published = 0;
        while published < rows.len() {
            let arrived = sender.next().await?;
            if !arrived.messages.is_empty() {
                bail!("a sender received messages");
            }
            published += arrived.published;
        }
        let ids = rows.iter().map(|row| row.try_get(0));
        sqlx::query("DELETE FROM accede_outbox WHERE id = ANY($1)")
            .bind(ids.collect::<sqlx::Result<Vec<i64>>>()?)
            .execute(&mut *tx)
            .await?;
        tx.commit().await?;
    }
}
