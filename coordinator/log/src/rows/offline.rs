//! Backup, restore and recovery of a store, by a process that does not serve.
//!
//! Each function takes an [`Instance`] whose log is not open. None retries, and each can be
//! repeated after an error.

use std::sync::Arc;

use tokio::time::sleep;

use super::connection::Connection;
use super::format::{Digest, Header, Kind, Recovered, Row};
use super::instance::Instance;
use super::limits::BEAT;
use super::replica::Replica;
use super::snapshots;
use super::tables::Append;
use super::trouble::Trouble;
use crate::backup::{self, Backup, INDEX_GAP};
use crate::{ClusterId, OpenError, StateMachine, identity};

/// Returns a backup of the log in a store. With `is_final`, first retires the log, so that the
/// backup contains everything that it will ever acknowledge.
///
/// # Errors
/// The store has no usable log. A final backup also fails while an instance leads, and after a
/// failover that needs [`recover`].
pub async fn backup<S: StateMachine>(
    instance: &Instance,
    machine: S,
    is_final: bool,
) -> Result<Vec<u8>, OpenError> {
    let work = async {
        let mut database = instance.connection();
        let (header, cluster) = existing(instance, &mut database).await?;
        let machine = Arc::new(tokio::sync::Mutex::new(machine));
        let mut replica = Replica::new(instance, database, header, &machine).await?;
        let is_retired = match replica.catch_up().await {
            Err(Trouble::Retired) => true,
            other => other.map(|_| false)?,
        };
        if replica.tail.last().kind == Kind::RESTORED {
            return Err(Trouble::Restoring);
        }
        if is_final && !is_retired {
            retire(&mut replica).await?;
        }
        let content = machine.lock().await.snapshot();
        Ok(if is_final || is_retired {
            backup::encode_final(cluster, instance.applied(), &content)
        } else {
            backup::encode(cluster, instance.applied(), &content)
        })
    };
    work.await
        .map_err(|trouble| instance.refuse(&trouble.cause()))
}

async fn retire<S: StateMachine>(replica: &mut Replica<S>) -> Result<(), Trouble> {
    let running = || unfit("an instance is running on it; stop all instances first");
    let last = last_of_stopped(&replica.instance, &mut replica.database).await?;
    if last.is_none_or(|last| last.link() != replica.tail.last().link()) {
        return Err(running());
    }
    let row = replica.tail.last().then_retired();
    match replica.try_append(row, Append::OnSameServer).await? {
        true => Ok(()),
        false if replica.catch_up().await? => Err(running()),
        false => Err(Trouble::NeedsRecovery),
    }
}

/// Restores a backup into a store without a log. Instances wait for
/// [`super::InstanceConfig::pause_after_loss`] before they serve it.
///
/// # Errors
/// The store contains a log or cannot be written, or `machine` cannot read the backup.
pub async fn restore<S: StateMachine>(
    instance: &Instance,
    backup: &Backup,
    mut machine: S,
) -> Result<(), OpenError> {
    let new = Header::new(backup.cluster, identity::random_id()?);
    let work = async {
        let unreadable = |why| unfit(&format!("the backup cannot be read: {why}"));
        machine.restore(&backup.content).map_err(unreadable)?;
        let digest = Digest::of(&[&backup.content]);
        let body = digest.to_string();
        let first = |header: &Header| {
            Row::first(
                header,
                backup.index() + INDEX_GAP,
                Kind::RESTORED,
                body.clone().into(),
            )
        };
        let mut database = instance.connection();
        let (header, _) = match instance.header(&mut database).await? {
            Some(found) => found,
            None => instance.create(&mut database, &new, first(&new)).await?,
        };
        // The log has only this row if it was just created, or if the same restore was interrupted.
        let (first, last) = (first(&header), database.run(|db| db.last()).await?);
        if header.cluster != new.cluster || last.is_none_or(|last| last.link() != first.link()) {
            return Err(unfit(
                "it already contains a log; specify another database, or stop all instances and \
                 drop the tables accede_log, accede_log_snapshot and accede_log_instance",
            ));
        }
        database.run(|db| db.check()).await?;
        snapshots::write(
            instance,
            &mut database,
            first.link(),
            (digest, &backup.content),
        )
        .await?;
        mark_loss(
            instance,
            &mut database,
            &first,
            "accede restore",
            if backup.is_final() {
                "a final backup was restored; nothing is lost unless it was used before"
            } else {
                "a backup was restored"
            },
        )
        .await
    };
    work.await
        .map_err(|trouble| instance.refuse(&trouble.cause()))
}

/// Accepts that the rows after the last one may be lost, so that instances continue the log.
/// Returns the index of the last entry that was kept.
///
/// # Errors
/// The store has no usable log, it has a leader, or a running instance has newer rows.
pub async fn recover(instance: &Instance, by: &str, reason: &str) -> Result<u64, OpenError> {
    let work = async {
        let mut database = instance.connection();
        existing(instance, &mut database).await?;
        let last = last_of_stopped(instance, &mut database).await?;
        match last {
            None => Err(unfit("it has a leader, so there is nothing to recover")),
            Some(last) if last.kind == Kind::RETIRED => Err(Trouble::Retired),
            Some(last) if last.kind == Kind::RESTORED => Err(Trouble::Restoring),
            Some(last) => {
                mark_loss(instance, &mut database, &last, by, reason).await?;
                Ok(last.last_index())
            }
        }
    };
    work.await
        .map_err(|trouble| instance.refuse(&trouble.cause()))
}

async fn mark_loss(
    instance: &Instance,
    database: &mut Connection,
    last: &Row,
    by: &str,
    reason: &str,
) -> Result<(), Trouble> {
    let row = last.then_recovered(&Recovered {
        wall_ms: (instance.0.config.wall_ms)(),
        by: by.to_owned(),
        reason: reason.to_owned(),
    });
    let append = database.with(&row, |db, row| {
        db.append(last.link(), row, Append::OnAnyServer)
    });
    if append.await? {
        Ok(())
    } else {
        Err(unfit(
            "another process has continued the log; see `accede cluster status`",
        ))
    }
}

/// Watches the log for as long as a standby would. Returns its last row, unless it has grown.
async fn last_of_stopped(
    instance: &Instance,
    database: &mut Connection,
) -> Result<Option<Row>, Trouble> {
    let before = database.run(|db| db.last()).await?;
    instance.look(database).await?;
    sleep(instance.0.log.election_timeout.max(3 * BEAT)).await;
    instance.look(database).await?;
    let last = database.run(|db| db.last()).await?;
    let last = last.ok_or_else(|| Trouble::damaged("accede_log has only its header"))?;
    if let Err(Trouble::OtherIsAhead(name)) = instance.nobody_is_ahead(last.last_index()) {
        return Err(unfit(&format!(
            "the instance {name} has newer rows than the database. Save them with `accede backup \
             FILE --read local` at that instance, and restore that backup into an empty store. To \
             accept their loss, stop that instance and retry"
        )));
    }
    Ok(Some(last).filter(|last| Some(last) == before.as_ref()))
}

async fn existing(
    instance: &Instance,
    database: &mut Connection,
) -> Result<(Header, ClusterId), Trouble> {
    let header = instance.header(database).await?;
    header.ok_or_else(|| unfit("it contains no log; specify the URL that the instances use"))
}

fn unfit(what: &str) -> Trouble {
    Trouble::Unusable(what.to_owned())
}
