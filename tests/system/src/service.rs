//! Runs a service in its own process, which takes commands on standard input and can be killed.
//!
//! The process is the test binary itself, running a single test that must be named
//! `service_process`. That test checks [`arguments`] and then calls [`serve`].

use std::{
    collections::HashMap,
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, ChildStdin, Command, Stdio},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use accede_tm_client::Xid;
use anyhow::{Context as _, bail};
use tokio::{runtime::Runtime, sync::oneshot};

/// The environment variable with the service's space-separated arguments. A process without it is
/// not a service.
const ARGUMENTS_VARIABLE: &str = "ACCEDE_TEST_SERVICE";
/// Marks the service's result lines, because the test harness prints to the same output.
const RESULT_PREFIX: &str = "did ";
/// The result that the service prints for successful work.
const SUCCESS: &str = "all";

/// The arguments of this process, if it was started as a service.
#[must_use]
pub fn arguments() -> Option<Vec<String>> {
    let words = std::env::var(ARGUMENTS_VARIABLE).ok()?;
    Some(words.split(' ').map(str::to_owned).collect())
}

/// Calls `work` with the XID and the number of each command on standard input, until the input
/// closes.
///
/// # Panics
/// If a command cannot be parsed.
pub fn serve<F>(runtime: &Runtime, work: impl Fn(Xid, i64) -> F)
where
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    for line in std::io::stdin().lock().lines() {
        let line = line.expect("text");
        let mut words = line.split(' ');
        let mut word = || {
            words
                .next()
                .expect("a command has an id, an XID and a number")
        };
        let (id, xid) = (word().to_owned(), word().parse::<Xid>().expect("an XID"));
        let working = work(xid, word().parse().expect("a number"));
        runtime.spawn(async move {
            let result = match working.await {
                Ok(()) => SUCCESS.to_owned(),
                Err(error) => error.replace('\n', " "),
            };
            println!("{RESULT_PREFIX}{id} {result}");
        });
    }
}

/// The callers that wait for a result, by command id. `None` once the service has died.
type Waiting = Mutex<Option<HashMap<u64, oneshot::Sender<String>>>>;

/// A running service process, which is killed when dropped.
#[derive(Debug)]
pub struct Service {
    child: Mutex<Child>,
    orders: Mutex<ChildStdin>,
    waiting: Arc<Waiting>,
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Service {
    /// Starts a service with these arguments, none of which may contain a space. `module` is the
    /// `module_path!()` of its `service_process` test.
    ///
    /// # Errors
    /// If the process cannot be spawned.
    pub fn start(module: &str, words: &[&str]) -> anyhow::Result<Self> {
        let (_crate, module) = module.split_once("::").context("a module of the tests")?;
        let mut child = Command::new(std::env::current_exe()?)
            .args([
                "--exact",
                &format!("{module}::service_process"),
                "--nocapture",
            ])
            .env(ARGUMENTS_VARIABLE, words.join(" "))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let orders = child.stdin.take().context("standard input is piped")?;
        let result = BufReader::new(child.stdout.take().context("standard output is piped")?);
        let waiting = Arc::new(Waiting::new(Some(HashMap::new())));
        let pending = Arc::clone(&waiting);
        thread::spawn(move || {
            for line in result.lines().map_while(Result::ok) {
                // The first result shares its line with output of the test harness.
                let did = line.split_once(RESULT_PREFIX).map(|(_, did)| did);
                if let Some((id, result)) = did.and_then(|did| did.split_once(' '))
                    && let Some(waits) = id
                        .parse()
                        .ok()
                        .and_then(|id| locked(&pending).as_mut()?.remove(&id))
                {
                    // The caller may have stopped waiting.
                    let _ = waits.send(result.to_owned());
                }
            }
            // The service has died. Dropping the senders fails all callers that wait.
            *locked(&pending) = None;
        });
        Ok(Self {
            child: Mutex::new(child),
            orders: Mutex::new(orders),
            waiting,
        })
    }

    /// Makes the service process run its branches for the order `number` in the transaction `xid`.
    ///
    /// # Errors
    /// If the service has died or reports an error.
    pub async fn work(&self, xid: Xid, number: i64) -> anyhow::Result<()> {
        let (sender, result) = oneshot::channel();
        let id = number.unsigned_abs();
        // Writing to a dead service may still succeed, so check whether its output has closed.
        locked(&self.waiting)
            .as_mut()
            .context("the service was killed")?
            .insert(id, sender);
        writeln!(locked(&self.orders), "{id} {xid} {number}")?;
        let result = result.await.context("the service was killed")?;
        if result != SUCCESS {
            bail!("the service says {result:?}");
        }
        Ok(())
    }

    /// Kills the service with SIGKILL.
    ///
    /// # Errors
    /// If the process cannot be killed.
    pub fn kill(&self) -> anyhow::Result<()> {
        let mut child = locked(&self.child);
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Waits until the service has killed itself.
    ///
    /// # Errors
    /// If it is still running after `limit`.
    pub async fn died(&self, limit: Duration) -> anyhow::Result<()> {
        crate::eventually("the service dies", limit, async || {
            locked(&self.child).try_wait().ok()?.map(drop)
        })
        .await
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.kill();
    }
}

/// Kills the current process with SIGKILL.
///
/// # Panics
/// If the `kill` program is missing.
pub fn die() -> ! {
    let itself = std::process::id().to_string();
    let killed = Command::new("kill").args(["-KILL", &itself]).status();
    killed.expect("a system has the program kill");
    loop {
        thread::park();
    }
}
