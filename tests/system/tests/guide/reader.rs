//! Follows a tutorial, and compares the output with the page's.

mod page;
mod terminal;

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    path::Path,
    time::Duration,
};

use accede_test_servers::postgres;
use accede_tests::daemon::free_port;
use anyhow::{Context as _, bail};
use page::{Action, Step, Xids};
use terminal::{BusyTerminal, Environment, Shell};
use tokio::time::{sleep, timeout};

use crate::repository;

/// A timeout far longer than any step should take.
const SOON: Duration = Duration::from_secs(60);
/// The timeout for the first build of the libraries.
const BUILT: Duration = Duration::from_secs(1500);
/// Commands that get the long timeout, because they download or compile.
const BUILDS: [&str; 3] = ["cargo build", " install", "/run &"];
/// An environment variable that `./dev test --slow` sets, to install `accede` as the tutorial says.
/// Otherwise the binary is already on the `PATH`.
const INSTALL: &str = "ACCEDE_TEST_INSTALL";
/// The extensions of the files of a starter project that contain ports.
const SOURCES: [&str; 5] = ["rs", "py", "js", "go", "java"];
/// The interval between two polls of a command's output.
const PAUSE: Duration = Duration::from_millis(100);

/// Maps each port in the guide to a free port on this machine.
#[derive(Debug)]
struct Ports(Vec<(&'static str, String)>);

impl Ports {
    fn new(postgres: u16) -> Self {
        let ports = ["7700", "8081", "8082", "6543"].map(|port| (port, free_port().to_string()));
        Self([&ports[..], &[("5432", postgres.to_string())]].concat())
    }

    /// Replaces the tutorial's ports in `text` with free ones. Only whole numbers are replaced,
    /// because a free port may contain the digits of a tutorial port.
    fn translate(&self, text: &str) -> String {
        let is_separator = |c: char| !c.is_ascii_alphanumeric();
        let translate = |piece: &str| {
            let word = piece.trim_end_matches(is_separator);
            match self.0.iter().find(|(port, _)| *port == word) {
                Some((port, ours)) => piece.replace(port, ours),
                None => piece.to_owned(),
            }
        };
        text.split_inclusive(is_separator).map(translate).collect()
    }

    fn translate_sources(&self, folder: &Path) -> anyhow::Result<()> {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                self.translate_sources(&path)?;
            } else if path.ends_with("run")
                || SOURCES
                    .iter()
                    .any(|kind| path.extension() == Some(kind.as_ref()))
            {
                fs::write(&path, self.translate(&fs::read_to_string(&path)?))?;
            }
        }
        Ok(())
    }
}

struct Reader {
    ports: Ports,
    environment: Environment,
    shell: Shell,
    busy: HashMap<String, BusyTerminal>,
    xids: Xids,
}

impl Reader {
    /// Runs the commands of a tutorial page, and checks their output.
    async fn read(&mut self, page: &str) -> anyhow::Result<()> {
        for step in page::steps(page) {
            let builds = matches!(&step.action, Action::Run(command)
                if BUILDS.iter().any(|build| command.contains(build)));
            let limit = if builds { BUILT } else { 2 * SOON };
            let followed = timeout(limit, self.follow(&step)).await;
            followed
                .context("the step timed out")
                .flatten()
                .with_context(|| format!("{step:#?}"))?;
        }
        Ok(())
    }

    async fn follow(&mut self, step: &Step) -> anyhow::Result<()> {
        match (step.terminal.as_str(), &step.action) {
            (_, Action::Save { name, text }) => {
                let file = self.shell.folder(SOON).await?.join(name);
                fs::create_dir_all(file.parent().context("the path has a parent")?)?;
                Ok(fs::write(file, text)?)
            }
            ("install", _) if std::env::var_os(INSTALL).is_none() => Ok(()),
            ("install", Action::Run(command)) => self.shell.run(command, BUILT).await.map(drop),
            ("", Action::Run(command)) => {
                let command = self.xids.translate(command);
                if command.ends_with("cargo build") {
                    return self.build(&command).await;
                }
                if command.ends_with(" &") {
                    return self.start_job(&command, &step.shows).await;
                }
                self.type_in(&command, &step.shows).await?;
                if let [_, "example", _, project, ..] = *command.split(' ').collect::<Vec<_>>() {
                    let project = self.shell.folder(SOON).await?.join(project);
                    self.ports.translate_sources(&project)?;
                    repository::repin(&project)?;
                }
                Ok(())
            }
            (terminal, Action::Run(program)) => {
                let folder = self.shell.folder(SOON).await?;
                let mut running = BusyTerminal::run(&self.environment, terminal, &folder, program)?;
                while !self.xids.recognise(&step.shows, &running.output()?) {
                    sleep(PAUSE).await;
                }
                self.busy.insert(terminal.to_owned(), running);
                Ok(())
            }
            (terminal, Action::Interrupt) => {
                let running = self.busy.remove(terminal);
                running.context("nothing runs there")?.interrupt(SOON).await
            }
        }
    }

    /// Runs a command and checks its output. Read-only commands are repeated until the output
    /// matches the guide's, because some effects take a moment.
    async fn type_in(&mut self, command: &str, shows: &[String]) -> anyhow::Result<()> {
        let only_looks = command.starts_with("accede tx") || command.starts_with("curl http");
        loop {
            let output = self.shell.run(command, BUILT).await?;
            if self.xids.recognise(shows, &output) {
                return Ok(());
            }
            if !only_looks {
                bail!("unexpected output: {output}");
            }
            sleep(PAUSE).await;
        }
    }

    /// Starts a background job, and waits until it has printed each line, in any order.
    async fn start_job(&mut self, command: &str, shows: &[String]) -> anyhow::Result<()> {
        let mut output = self.shell.run(command, SOON).await?;
        while !shows.iter().all(|line| output.contains(line)) {
            sleep(PAUSE).await;
            let more = self.shell.run("kill -0 $!", SOON).await;
            output += &more.with_context(|| format!("the job has ended: {output}"))?;
        }
        Ok(())
    }

    /// Builds with the project's `Cargo.lock`, to get the dependency versions that it is tested
    /// with.
    async fn build(&mut self, command: &str) -> anyhow::Result<()> {
        let enter = command.strip_suffix("cargo build").unwrap_or_default();
        self.shell.run(&format!("{enter} true"), SOON).await?;
        let folder = self.shell.folder(SOON).await?;
        fs::copy(
            repository::project().join("Cargo.lock"),
            folder.join("Cargo.lock"),
        )?;
        self.shell.run("cargo build", BUILT).await.map(drop)
    }
}

/// The text of a page in `docs/`.
pub(crate) fn text_of(page: &str) -> anyhow::Result<String> {
    Ok(fs::read_to_string(
        repository::project().join("docs").join(page),
    )?)
}

/// Runs the steps of a page in the directory `start`, with a PostgreSQL server of its own. The
/// `PATH` has what the page installs, followed by `path`.
pub(crate) async fn follow(page: &str, start: &Path, path: &str) -> anyhow::Result<()> {
    let server = postgres::Postgres::start();
    let url = server.url("postgres");
    let port = url
        .rsplit([':', '/'])
        .nth(1)
        .context("the URL has a port")?;
    let ports = Ports::new(port.parse()?);
    let coordinator = ports.translate("127.0.0.1:7700");

    let home = tempfile::tempdir()?;
    let installed = home.path().join("installed");
    fs::create_dir_all(installed.join("bin"))?;
    let bin = installed.join("bin").display().to_string();
    let environment = Environment {
        logs: home.path().to_path_buf(),
        variables: BTreeMap::from([
            ("PATH", format!("{bin}:{path}")),
            // Otherwise `accede dev` would continue the log of an earlier test that had its port.
            ("TMPDIR", home.path().display().to_string()),
            ("CURL_HOME", home.path().display().to_string()),
            ("CARGO_INSTALL_ROOT", installed.display().to_string()),
            ("npm_config_prefix", installed.display().to_string()),
            ("PIPX_HOME", installed.join("pipx").display().to_string()),
            ("PIPX_BIN_DIR", bin.clone()),
            ("REPOSITORY", repository::URL.clone()),
            (
                "CARGO_TARGET_DIR",
                repository::target().display().to_string(),
            ),
            // `mvn install` must not put the package into the developer's own repository.
            (
                "MAVEN_OPTS",
                format!(
                    "-Dmaven.repo.local={}/maven {}",
                    repository::target().display(),
                    std::env::var("MAVEN_OPTS").unwrap_or_default()
                ),
            ),
            // pip's spelling of --no-compile, which saves time.
            ("PIP_NO_COMPILE", "0".to_owned()),
            ("ACCEDE_COORDINATOR", format!("http://{coordinator}")),
            ("ACCEDE_LISTEN", coordinator),
            ("PGHOST", "127.0.0.1".to_owned()),
            ("PGPORT", port.to_owned()),
            ("PGUSER", "postgres".to_owned()),
        ]),
    };
    // Silence curl, which prints its progress if its output is not a terminal.
    fs::write(home.path().join(".curlrc"), "silent\nshow-error\n")?;
    let mut reader = Reader {
        ports,
        shell: Shell::open(&environment, start)?,
        environment,
        busy: HashMap::new(),
        xids: Xids::default(),
    };
    let page = reader.ports.translate(page).replace("~/.local/bin", &bin);
    reader.read(&page).await
}
