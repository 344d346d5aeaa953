//! This project as somebody finds it who clones it.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, ensure};

/// Makes a repository with one commit of what is in the working tree. The same tree gives the same
/// commit, so that what was built from it is found again.
pub(crate) fn make(project: &Path, at: &Path) -> anyhow::Result<()> {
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
