//! A lock on ZooKeeper that uses the client library's lock recipe and lasts as long as the session.

use anyhow::{Context as _, Result};
use zookeeper_client::{Acls, Client, CreateMode, LockOptions, LockPrefix};

use crate::Held;

/// Waits for the lock and acquires it.
///
/// # Errors
/// If a ZooKeeper request fails.
pub async fn take(zookeeper: &Client, name: &str) -> Result<Held> {
    let folder = format!("/locks/{name}");
    let options = LockOptions::new(Acls::anyone_all())
        .with_ancestor_options(CreateMode::Container.with_acls(Acls::anyone_all()))?;
    let lock = zookeeper
        .lock(LockPrefix::new_curator(&folder, "lock-")?, b"", options)
        .await?;
    let (path, zookeeper) = (lock.lock_path().to_owned(), zookeeper.clone());
    // Holders are served in the order in which their nodes were created, so the zxid of that
    // creation is an increasing token.
    let created = zookeeper
        .check_stat(&path)
        .await?
        .context("the lock has already been lost")?
        .czxid;
    let lock = lock.into_owned();
    let release = Box::pin(async move {
        let _lock = lock;
        Ok(zookeeper.delete(&path, None).await?)
    });
    Ok(Held {
        token: created.try_into()?,
        release,
    })
}
