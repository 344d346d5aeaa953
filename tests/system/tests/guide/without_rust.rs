//! Follows the tutorial for the languages that use the proxy, once in each.

use std::fs;

use anyhow::ensure;

use crate::{reader, repository};

/// Runs the tutorial's steps for one language: those common to all languages, and those in the
/// subsections named `title`.
async fn follow_in(language: &str, title: &str) -> anyhow::Result<()> {
    let page = reader::text_of("getting-started-without-rust.md")?;
    let (mut kept, mut wanted, own) = (String::new(), true, format!("### {title}\n"));
    for line in page.split_inclusive('\n') {
        if line.starts_with("##") {
            wanted = line.starts_with("## ") || line == own;
        }
        if wanted {
            kept.push_str(line);
        }
    }
    ensure!(kept.contains(&own), "the page has no {own}");
    // Skip the step that installs `accede`, because the test of the Rust tutorial covers it.
    let kept = kept.replace("```console install", "```text");
    reader::follow(&kept.replace("example python", &format!("example {language}"))).await
}

/// Whether this is a run of `./dev test --long`. Only those run the Go and Java tutorials, which
/// build for a minute.
fn is_long() -> bool {
    std::env::var_os("ACCEDE_TEST_LONG").is_some_and(|value| value == "1")
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_works_in_python() -> anyhow::Result<()> {
    follow_in("python", "Python").await
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_works_in_node() -> anyhow::Result<()> {
    follow_in("node", "Node.js").await
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_works_in_go_in_long_runs() -> anyhow::Result<()> {
    if is_long() {
        follow_in("go", "Go").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_works_in_java_in_long_runs() -> anyhow::Result<()> {
    if is_long() {
        follow_in("java", "Java").await?;
    }
    Ok(())
}

#[test]
fn the_readme_quotes_the_python_services() -> anyhow::Result<()> {
    let read = |file: &str| fs::read_to_string(repository::project().join(file));
    let services = read("coordinator/cli/examples/python/booking.py")?
        + &read("coordinator/cli/examples/python/wallet.py")?;
    let readme = read("README.md")?;
    let blocks = readme
        .split("```")
        .filter_map(|block| block.strip_prefix("python\n"));
    let quoted: Vec<&str> = blocks.flat_map(str::lines).collect();
    ensure!(!quoted.is_empty(), "README.md shows no Python");
    for line in quoted {
        ensure!(
            services.lines().any(|real| real == line),
            "no service has {line}"
        );
    }
    Ok(())
}
