//! Runs a service in another language, which reads one command per line and responds to each.

use std::{
    process::Stdio,
    sync::{Arc, Mutex},
};

use anyhow::{Context as _, Result, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use crate::SOON;

const JAVA_FLAGS: &str = "-Xmx256m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC --add-opens java.base/java.lang=ALL-UNNAMED \
    -Dorg.slf4j.simpleLogger.defaultLogLevel=warn";

/// Runs the `build` script in a test directory. Returns the output directory of this variant.
pub(crate) async fn build(folder: &str, variant: &str) -> Result<String> {
    let built = format!("{}/{folder}/{variant}", env!("CARGO_TARGET_TMPDIR"));
    let status = Command::new(format!("{}/{folder}/build", env!("CARGO_MANIFEST_DIR")))
        .args([variant, &built])
        .status();
    ensure!(
        status.await?.success(),
        "the service cannot be built: ./dev setup installs Java, Maven, Go and pip"
    );
    Ok(built)
}

pub(crate) fn java(built: &str, main: &str) -> Command {
    let mut java = Command::new("java");
    java.args(JAVA_FLAGS.split(' '))
        .args(["-cp", &format!(".:{built}:{built}/jars/*"), main]);
    java
}

/// A service process, which is killed when dropped.
pub(crate) struct Program {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
    errors: Arc<Mutex<Vec<String>>>,
}

impl Program {
    /// Starts the program and waits for its first response.
    pub(crate) async fn start(command: &mut Command) -> Result<Self> {
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        let errors = Arc::<Mutex<Vec<String>>>::default();
        let seen = Arc::clone(&errors);
        tokio::spawn(async move {
            while let Ok(Some(line)) = log.next_line().await {
                show(&line);
                if line.contains(" ERROR ") {
                    seen.lock().unwrap().push(line);
                }
            }
        });
        let mut program = Self {
            lines: BufReader::new(process.stdout.take().unwrap()).lines(),
            process,
            errors,
        };
        program.answer().await?;
        Ok(program)
    }

    /// The lines that the program has logged at the level ERROR.
    pub(crate) fn errors(&self) -> Vec<String> {
        self.errors.lock().unwrap().clone()
    }

    pub(crate) async fn kill(&mut self) -> Result<()> {
        Ok(self.process.kill().await?)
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

    /// Sends these commands, all of which must succeed. Returns the XID that the first one began.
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

/// Starts a server that `./dev` has installed below `target`. It is killed when dropped.
pub(crate) fn server(name: &str) -> Command {
    let mut server = Command::new(format!(
        "{}/../{name}/bin/{name}",
        env!("CARGO_TARGET_TMPDIR")
    ));
    server
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    server
}

fn show(line: &str) {
    if !line.starts_with('\t') {
        eprintln!("{line}");
    }
}

pub(crate) fn jdbc(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap();
    let (user, place) = rest.split_once('@').unwrap();
    format!(
        "jdbc:{}://{place}?user={user}&useSSL=false&characterEncoding=utf8",
        scheme.replace("postgres", "postgresql")
    )
}
