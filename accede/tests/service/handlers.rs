//! TCC actions and subscribers, through the agent's builder and this crate's attributes.

use std::sync::Arc;

use accede::{
    Accede, AtPool, Error,
    agent::tcc::Tcc,
    message::{HandlerError, Message, Publish as _, Received},
    postgres::FencedTransaction,
    subscriber, tcc, transaction,
};
use accede_test_servers::until;
use anyhow::{Result, ensure};

use crate::support::{Coordinator, fresh_database, rooms};

struct Hotel;

async fn note(tx: &mut FencedTransaction, what: String) -> Result<(), Error> {
    let insert = sqlx::query("INSERT INTO booking VALUES ($1)").bind(what);
    insert.execute(&mut *tx).await?;
    Ok(())
}

impl Hotel {
    #[tcc(resource = "hotel.hold", confirm = confirm, cancel = cancel)]
    async fn hold(&self, tx: &mut FencedTransaction, room: String) -> Result<(), Error> {
        note(tx, format!("held {room}")).await
    }

    async fn confirm(&self, tx: &mut FencedTransaction, room: String) -> Result<(), HandlerError> {
        Ok(note(tx, format!("confirmed {room}")).await?)
    }

    async fn cancel(&self, tx: &mut FencedTransaction, room: String) -> Result<(), HandlerError> {
        Ok(note(tx, format!("canceled {room}")).await?)
    }

    #[subscriber(topic = "booked", name = "hotel.clean")]
    async fn clean(
        &self,
        tx: &mut FencedTransaction,
        room: Received<String>,
    ) -> Result<(), HandlerError> {
        Ok(note(tx, format!("cleaned {}", room.body)).await?)
    }
}

#[transaction]
async fn book(pool: &AtPool, hold: &Tcc<String, Error>) -> Result<(), Error> {
    hold.call("sea".to_owned()).await?;
    let mut tx = pool.begin().await?;
    tx.publish(Message::json("booked", &"sea")?).await?;
    Ok(tx.commit().await?)
}

#[tokio::test]
async fn handlers_find_their_database_although_a_test_has_renamed_it() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let hotel = Arc::new(Hotel);
    let (hold, clean) = (Hotel::hold_tcc(&hotel), Hotel::clean_subscriber(&hotel));
    let accede = Accede::builder("hotel")
        .postgres(fresh_database().await?)
        .agent(|agent| agent.tcc("hotel", &hold).subscriber("hotel", &clean))
        .coordinator(coordinator.url())
        .for_test()
        .start()
        .await?;
    book(&accede.pool(), &hold).await?;
    until(async || {
        let found = rooms(&accede.pool()).await?;
        ensure!(
            found == ["cleaned sea", "confirmed sea", "held sea"],
            "{found:?}"
        );
        Ok(())
    })
    .await
}
