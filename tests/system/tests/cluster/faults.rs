//! Tests instances that share a store, under load, while they or their database fail.

mod instances;
mod outages;
mod rewinds;
mod witness;

use anyhow::{Result, ensure};

use self::witness::Witness;
use crate::{
    lists::Lists,
    store::{Store, UNAVAILABLE},
    world::{World, until},
};

/// Why an instance waits: words of its `/readyz`, and the label on which its alert fires.
type Cause = (&'static str, &'static str);

const OUTAGE: Cause = (UNAVAILABLE, "unavailable");

/// Two instances under load.
struct Trial {
    witness: Witness,
    /// Transactions with branches. They are left out where a test loses decisions on purpose.
    lists: Option<Lists>,
    world: World,
}

impl Trial {
    /// Starts a trial in which nothing may be lost.
    async fn start(store: Store, settings: &str) -> Result<Self> {
        let trial = Self::without_branches(store, settings).await?;
        trial.with_branches().await
    }

    async fn with_branches(mut self) -> Result<Self> {
        self.lists = Some(Lists::start(&self.world, 0).await?);
        Ok(self)
    }

    async fn without_branches(store: Store, settings: &str) -> Result<Self> {
        let mut world = World::with(store)?;
        world.configured = vec![0, 1];
        world.more_settings = settings.to_owned();
        Self::of(world).await
    }

    async fn of(mut world: World) -> Result<Self> {
        world.start_all().await?;
        let trial = Self {
            witness: Witness::start(&world)?,
            lists: None,
            world,
        };
        trial.until_served().await?;
        Ok(trial)
    }

    /// Returns the leader and the standby.
    async fn roles(&self) -> Result<(u8, u8)> {
        let leader = until(async || self.world.leader().await).await?;
        Ok((leader, 1 - leader))
    }

    /// Waits until every running instance has answered new requests of every kind.
    async fn until_served(&self) -> Result<()> {
        for instance in self.running() {
            self.witness.until_served_by(instance).await?;
        }
        match &self.lists {
            Some(lists) => lists.until_progress().await,
            None => Ok(()),
        }
    }

    fn running(&self) -> Vec<u8> {
        let mut running = self.world.configured.clone();
        running.retain(|instance| !self.world.missing().contains(instance));
        running
    }

    /// Waits until an instance is alive and unready, and reports this cause.
    async fn until_waits(&self, instance: u8, (words, label): Cause) -> Result<()> {
        let world = &self.world;
        let metric = format!("accede_store_trouble{{cause=\"{label}\"}}");
        world.until_page(instance, "readyz", 503, words).await?;
        world.until_page(instance, "healthz", 200, "").await?;
        until(async || {
            ensure!(
                world.metric(instance, &metric).await? == 1.0,
                "{metric} is not 1"
            );
            Ok(())
        })
        .await
    }

    async fn until_all_wait(&self, cause: Cause) -> Result<()> {
        for instance in self.running() {
            self.until_waits(instance, cause).await?;
        }
        Ok(())
    }

    /// Waits until all instances serve, and checks that every promise to a client was kept.
    async fn check(mut self) -> Result<()> {
        self.world.start_all().await?;
        self.until_served().await?;
        let broken = self.witness.finish(&self.world).await?;
        ensure!(broken.is_empty(), "{broken:#?}");
        if let Some(lists) = self.lists {
            // A begin whose answer was lost stays open until its timeout, which this waits for.
            lists.check(&self.world).await?;
        }
        Ok(())
    }
}
