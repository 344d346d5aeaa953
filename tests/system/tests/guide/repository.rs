//! Provides this project as a user sees it after cloning.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use anyhow::{Context as _, ensure};
use tokio::sync::Mutex;

/// A directory that is kept between runs, so that the libraries are built only once.
const KEPT: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/guide");

/// The URL of a Git repository with one commit of this project's working tree.
pub(crate) static URL: LazyLock<String> = LazyLock::new(|| {
    let at = Path::new(KEPT).join("repository");
    make(&project(), &at).expect("the working tree can be committed");
    format!("file://{}", at.display())
});

/// A lock that each test holds while it builds. Cargo locks the target directory, so the commands
/// of a concurrent test would time out.
pub(crate) static BUILDING: Mutex<()> = Mutex::const_new(());

/// The root of the working tree.
pub(crate) fn project() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("this crate is in tests/").to_owned()
}

/// The Cargo target directory for the programs that these tests build as a new user would.
pub(crate) fn target() -> PathBuf {
    Path::new(KEPT).join("build")
}

/// Pins a starter project in Rust to the commit at [`URL`]. `accede example` pins the commit of its
/// own build, which that repository does not have.
pub(crate) fn repin(starter: &Path) -> anyhow::Result<()> {
    let file = starter.join("Cargo.toml");
    if !file.exists() {
        return Ok(());
    }
    let manifest = fs::read_to_string(&file)?;
    let (_, rest) = manifest
        .split_once("rev = \"")
        .context("the starter pins no commit")?;
    let (pinned, _) = rest.split_once('"').context("the commit has no end")?;
    let head = Command::new("git")
        .args(["ls-remote", URL.as_str(), "HEAD"])
        .output()?;
    let head = String::from_utf8(head.stdout)?;
    let (commit, _) = head
        .split_once('\t')
        .context("the repository has no commit")?;
    Ok(fs::write(&file, manifest.replace(pinned, commit))?)
}

/// Creates a repository with one commit of the working tree. The same tree yields the same commit,
/// so that Cargo can reuse earlier builds.
fn make(project: &Path, at: &Path) -> anyhow::Result<()> {
    if at.exists() {
        fs::remove_dir_all(at)?;
    }
    fs::create_dir_all(at)?;
    let git = |arguments: &[&str]| {
        let output = Command::new("git")
            .arg("--git-dir")
            .arg(at)
            .args(arguments)
            .current_dir(project)
            .env("GIT_WORK_TREE", project)
            .envs([
                ("GIT_AUTHOR_NAME", "tests"),
                ("GIT_AUTHOR_EMAIL", "tests@localhost"),
            ])
            .envs([
                ("GIT_COMMITTER_NAME", "tests"),
                ("GIT_COMMITTER_EMAIL", "tests@localhost"),
            ])
            .envs(
                ["GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"]
                    .map(|date| (date, "2026-01-01T00:00:00Z")),
            )
            .output()
            .context("git is needed")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "git {arguments:?}: {errors}");
        Ok(())
    };
    git(&["init", "--quiet", "--initial-branch=main"])?;
    git(&["add", "--all"])?;
    git(&[
        "-c",
        "commit.gpgsign=false",
        "commit",
        "--quiet",
        "--message=everything",
    ])
}
