//! A process of the service in `tests/seata`.

use std::{fs, path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use crate::{SOON, ground::Ground};

const FLAGS: &str = "-Xmx256m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC --add-opens java.base/java.lang=ALL-UNNAMED \
    -Dorg.slf4j.simpleLogger.defaultLogLevel=warn";

/// Killed when dropped.
pub(crate) struct Java {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Java {
    /// `databases`: the URLs of that for AT and that for XA.
    pub(crate) async fn start(
        version: &str,
        ground: &Ground,
        databases: &[String; 2],
    ) -> Result<Self> {
        let built = format!("{}/seata/{version}", env!("CARGO_TARGET_TMPDIR"));
        let build = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/seata/build"))
            .args([version, &built])
            .status();
        ensure!(
            build.await?.success(),
            "the service cannot be built: ./dev setup installs Java and Maven"
        );
        let home = tempfile::tempdir_in(&ground.folder)?.keep();
        let main = set_up(&home, version, &ground.door)?;
        let mut process = Command::new("java")
            .args(FLAGS.split(' '))
            .args(["-cp", &format!(".:{built}:{built}/jars/*"), main])
            .args(databases.iter().map(|url| jdbc(url)))
            .current_dir(home)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        tokio::spawn(async move {
            while let Ok(Some(line)) = log.next_line().await {
                show(&line);
            }
        });
        let mut java = Self {
            lines: BufReader::new(process.stdout.take().unwrap()).lines(),
            process,
        };
        java.answer().await?;
        Ok(java)
    }

    async fn answer(&mut self) -> Result<String> {
        loop {
            let line = timeout(SOON, self.lines.next_line())
                .await??
                .context("the service has ended")?;
            if let Some(answer) = line.strip_prefix("> ") {
                return Ok(answer.to_owned());
            }
            show(&line);
        }
    }

    pub(crate) async fn ask(&mut self, line: &str) -> Result<String> {
        self.process
            .stdin
            .as_mut()
            .unwrap()
            .write_all(format!("{line}\n").as_bytes())
            .await?;
        self.answer().await.context(line.to_owned())
    }

    /// All lines must work. Returns the XID that the first one has begun.
    pub(crate) async fn does(&mut self, lines: &[&str]) -> Result<String> {
        let mut xid = String::new();
        for line in lines {
            let answer = self.ask(line).await?;
            xid += answer
                .strip_prefix("ok")
                .with_context(|| format!("{line}: {answer}"))?
                .trim();
        }
        Ok(xid)
    }

    pub(crate) async fn fails(&mut self, line: &str, words: &str) -> Result<()> {
        let answer = self.ask(line).await?;
        ensure!(
            answer.starts_with("error") && answer.contains(words),
            "{line}: {answer}"
        );
        Ok(())
    }
}

#[expect(clippy::print_stderr, reason = "shown only if the test fails")]
fn show(line: &str) {
    if !line.starts_with('\t') {
        eprintln!("{line}");
    }
}

fn jdbc(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap();
    let (user, place) = rest.split_once('@').unwrap();
    format!(
        "jdbc:{}://{place}?user={user}&useSSL=false&characterEncoding=utf8",
        scheme.replace("postgres", "postgresql")
    )
}

/// Writes what docs/from-seata.md tells users to write. Returns the main class.
fn set_up(home: &Path, version: &str, door: &str) -> Result<&'static str> {
    if version.ends_with("starter") {
        let lines = format!(
            "seata.registry.type=file\nseata.service.vgroup-mapping.shop=default\nseata.service.grouplist.default={door}"
        );
        fs::write(home.join("application.properties"), lines)?;
        return Ok("Boot");
    }
    fs::write(
        home.join("registry.conf"),
        "registry.type = file\nconfig { type = file, file.name = file.conf }",
    )?;
    fs::write(
        home.join("file.conf"),
        format!("service {{ vgroupMapping.shop = default, default.grouplist = {door:?} }}"),
    )?;
    Ok("Service")
}
