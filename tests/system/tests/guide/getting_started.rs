//! Follows the tutorial for Rust.

use crate::{reader, repository};

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_commands_produce_the_documented_output() -> anyhow::Result<()> {
    let _building = repository::BUILDING.lock().await;
    reader::follow(&reader::text_of("getting-started.md")?).await
}
