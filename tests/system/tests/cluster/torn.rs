//! Tests a member with a torn last write: the damaged bytes are saved, and the status explains why
//! no leader is elected.

use std::{fs, os::unix::fs::FileExt as _};

use anyhow::{Context as _, Result, ensure};

use crate::world::World;

const GARBAGE: &[u8] = b"twenty garbage bytes";

/// Simulates a torn write: puts garbage into a stopped member's log, at the position that its
/// `SYNCED` file records.
fn tear(world: &World, member: u8) -> Result<()> {
    let data = world.path(format!("disk-{member}/data"));
    let synced = fs::read(data.join("SYNCED"))?;
    let generation = u64::from_le_bytes(synced[16..24].try_into()?);
    let offset = u32::from_le_bytes(synced[24..28].try_into()?);
    let segment = data.join(format!("log-{generation:016x}.seg"));
    let segment = fs::OpenOptions::new().write(true).open(segment)?;
    Ok(segment.write_all_at(GARBAGE, offset.into())?)
}

/// Checks that the status, the console and `/readyz` of members 0 and 1 all contain `words`, and
/// that the status command fails.
async fn all_say(world: &World, words: &str) -> Result<()> {
    for member in [0, 1] {
        let status = format!("cluster status --coordinator {}", world.url(member));
        world.until_says(&status, words).await?;
        let printed = world
            .accede(&status)
            .await
            .err()
            .context("the status command should fail")?;
        let ready = world.get(member, "readyz").await?;
        ensure!(ready.starts_with("503"), "{ready}");
        for text in [
            printed.to_string(),
            ready,
            world.get(member, "console/cluster").await?,
        ] {
            ensure!(
                text.contains(words) && text.contains("accede cluster recover"),
                "{text}"
            );
            ensure!(
                !text.contains("in progress") && !text.contains("will replace"),
                "{text}"
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_fails_while_a_torn_write_prevents_an_election() -> Result<()> {
    let mut world = World::new()?;
    world.start_all().await?;
    for member in 0..3 {
        world.kill(member);
    }
    tear(&world, 1)?;
    world.start(0)?;
    world.start(1)?;
    all_say(&world, &format!("{} is needed", world.name(2))).await?;

    let files = fs::read_dir(world.path("disk-1/data"))?.flatten();
    let mut names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    let saved = names
        .find(|name| name.starts_with("damaged-"))
        .context("nothing is saved")?;
    ensure!(fs::read(world.path("disk-1/data").join(&saved))?.starts_with(GARBAGE));
    ensure!(
        world.log(1).contains(&saved),
        "the log does not name the saved file"
    );

    world.wipe(2)?;
    world.start(2)?;
    all_say(&world, "Too many voters have lost").await?;

    world.wipe(1)?;
    world.kill(0);
    world.wipe(2)?;
    world
        .accede("cluster recover --data-dir disk-0/data --by me --reason torn")
        .await?;
    world.start(0)?;
    world.until_says("cluster status", "1 of 1 voters").await
}
