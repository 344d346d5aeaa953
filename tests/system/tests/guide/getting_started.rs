//! Follows the tutorial for Rust.

use crate::{reader, repository};

#[tokio::test(flavor = "multi_thread")]
async fn the_guide_leads_where_it_says() -> anyhow::Result<()> {
    let _building = repository::BUILDING.lock().await;
    reader::follow(&reader::text_of("getting-started.md")?).await
}
