//! Follows the tutorials for Python, Node.js, Go and Java. Each starts from a package of the binary
//! under test, with neither Rust nor `accede` on the `PATH`.
//!
//! `ACCEDE_TEST_PACKAGES` may name a directory that `./dev package` has filled, to use its packages.
//! `ACCEDE_TEST_OLD_DAEMON` may name the binary of a release, to use its starter projects.

use std::{
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use accede_tests::daemon::binary;
use anyhow::{Context as _, Result, ensure};

use crate::{reader, repository};

/// The programs that a reader does not have.
const ABSENT: [&str; 4] = ["cargo", "rustc", "rustup", "accede"];
/// Where the pages expect the packages, in the clone.
const PACKAGES: &str = "target/package-quick";
const LANGUAGES: [&str; 4] = ["python", "node", "go", "java"];
/// What each page says in prose about stopping the services.
const STOP: &str = "
```console
$ kill %1
$ curl http://127.0.0.1:8081 || curl http://127.0.0.1:8082 || echo stopped
stopped
```
";

fn page_for(language: &str) -> Result<String> {
    reader::text_of(&format!("tutorials/{language}.md"))
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {errors}");
    Ok(())
}

/// Leaves in `start` what the page's `git clone` and `dev package` would, with one `kind` of package.
fn clone_and_pack(start: &Path, kind: &str) -> Result<()> {
    let clone = start.join("accede-source");
    run(Command::new("git")
        .args(["clone", &repository::URL])
        .arg(&clone))?;
    if let Some(built) = env::var_os("ACCEDE_TEST_PACKAGES") {
        fs::create_dir(clone.join("target"))?;
        return Ok(symlink(built, clone.join(PACKAGES))?);
    }
    // Without its symbols, a debug build is compressed and installed much sooner.
    let stripped = clone.join("accede-stripped");
    run(Command::new("strip").arg("-o").arg(&stripped).arg(binary()))?;
    run(Command::new("python3")
        .args(["coordinator/packaging/pack.py", "accede-stripped", PACKAGES])
        .args(["--only", kind])
        .current_dir(&clone))
}

/// Returns the `PATH` without the [`ABSENT`] programs. A directory that has one of them is replaced
/// by a directory in `copies`, with links to its other programs.
fn path_without_rust(copies: &Path) -> Result<String> {
    let mut kept: Vec<PathBuf> = Vec::new();
    for folder in env::split_paths(&env::var("PATH")?) {
        if !ABSENT.iter().any(|name| folder.join(name).exists()) {
            kept.push(folder);
            continue;
        }
        let copy = copies.join(kept.len().to_string());
        fs::create_dir(&copy)?;
        for entry in fs::read_dir(&folder)? {
            let name = entry?.file_name();
            if !ABSENT.iter().any(|absent| name == *absent) {
                symlink(folder.join(&name), copy.join(&name))?;
            }
        }
        kept.push(copy);
    }
    Ok(env::join_paths(kept)?.to_string_lossy().into_owned())
}

async fn follow(page: &str, package: &str) -> Result<()> {
    let (start, copies) = (tempfile::tempdir()?, tempfile::tempdir()?);
    clone_and_pack(start.path(), package)?;
    // Spell out the proxy's default port, so that the reader replaces it with a free one.
    let dev = "$ accede dev --proxy-listen 127.0.0.1:6543 ";
    let mut page = page.replace("$ accede dev ", dev);
    if let Ok(released) = env::var("ACCEDE_TEST_OLD_DAEMON") {
        page = page.replace("$ accede example ", &format!("$ {released} example "));
        // The changelog's step for Go.
        if page.contains(" example go ") {
            page = page.replace("$ trips/run", "$ go mod tidy -C trips\n$ trips/run");
        }
    }
    let before = format!("\n```console\n$ ! command -v {}\n```\n", ABSENT.join(" "));
    let path = path_without_rust(copies.path())?;
    reader::follow(&(before + &page + STOP), start.path(), &path).await
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_works_in_python() -> Result<()> {
    follow(&page_for("python")?, "wheel").await
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_works_in_node() -> Result<()> {
    follow(&page_for("node")?, "npm").await
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_works_in_go() -> Result<()> {
    follow(&page_for("go")?, "archive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn tutorial_works_in_java() -> Result<()> {
    follow(&page_for("java")?, "archive").await
}

/// This only unpacks it. `tests/packaging/in-clean-debian` installs and removes it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a release build in ACCEDE_TEST_PACKAGES; ./dev test --slow release makes one"]
async fn tutorial_works_with_the_debian_package() -> Result<()> {
    let page = page_for("go")?;
    let install = page.lines().find(|line| line.starts_with("$ tar "));
    let install = install.context("the page unpacks the archive")?;
    let unpack = format!(
        "$ dpkg-deb --extract accede-source/{PACKAGES}/accede_*.deb root && \
         cp root/usr/bin/accede ~/.local/bin"
    );
    follow(&page.replace(install, &unpack), "deb").await
}

#[test]
fn the_first_rollback_takes_five_commands() -> Result<()> {
    for language in LANGUAGES {
        let page = page_for(language)?;
        let (before, _) = page.split_once("nothing is booked").context(language)?;
        assert_eq!(before.matches("\n$ ").count(), 5, "{language}");
    }
    Ok(())
}

/// Checks that each line of the page's code in this language is in `file`.
fn check_quotes(page: &str, language: &str, file: &str) -> Result<()> {
    let read = |file: &str| fs::read_to_string(repository::project().join(file));
    let (text, source, heading) = (read(page)?, read(file)?, format!("{language}\n"));
    let blocks = text
        .split("```")
        .filter_map(|block| block.strip_prefix(&heading));
    let quoted: Vec<&str> = blocks.flat_map(str::lines).collect();
    ensure!(!quoted.is_empty(), "{page} shows no {language}");
    for line in quoted {
        // The README leaves out the parameter with which the tutorial pauses an order.
        let is_real = source.lines().map(str::trim).any(|real| {
            real == line.trim() || real.replace(", seconds: int = 0", "") == line.trim()
        });
        ensure!(is_real, "{page} has a line that {file} lacks: {line}");
    }
    Ok(())
}

#[test]
fn the_tutorials_quote_the_starter_projects() -> Result<()> {
    for (language, fence, file) in [
        ("python", "python", "booking.py"),
        ("node", "js", "booking.js"),
        ("go", "go", "booking/main.go"),
        ("java", "java", "src/main/java/Booking.java"),
    ] {
        let file = format!("coordinator/cli/examples/{language}/{file}");
        check_quotes(&format!("docs/tutorials/{language}.md"), fence, &file)?;
    }
    Ok(())
}

#[test]
fn the_readme_quotes_the_starter_project_in_python() -> Result<()> {
    check_quotes(
        "README.md",
        "python",
        "coordinator/cli/examples/python/booking.py",
    )
}
