//! Describes this process to the coordinator, which lists it in `accede status`.

use std::sync::{
    LazyLock, OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::Instant;
use tonic::metadata::AsciiMetadataValue;

use crate::clock;

/// The `accede` command whose agents run in this process.
#[derive(Debug, Default)]
pub struct Command {
    /// `proxy` or `relay`.
    pub kind: &'static str,
    /// The name under which the process is listed.
    pub name: String,
    /// A proxy's mode.
    pub mode: &'static str,
    /// The flags that make it less safe than the defaults.
    pub opted_out: Vec<&'static str>,
}

static COMMAND: OnceLock<Command> = OnceLock::new();

static UNMARKED_WRITES: AtomicU64 = AtomicU64::new(0);
static REFUSED_WRITES: AtomicU64 = AtomicU64::new(0);

static FIRST_DESCRIBED: LazyLock<Instant> = LazyLock::new(clock::now);

static HOST: LazyLock<String> = LazyLock::new(|| {
    let host = std::env::var("HOSTNAME").ok();
    let host = host.or_else(|| gethostname::gethostname().into_string().ok());
    host.unwrap_or_default().trim().to_owned()
});

/// The name of this machine or container, which may be empty.
#[must_use]
pub fn host() -> &'static str {
    &HOST
}

/// The file name of this process's executable.
#[must_use]
pub fn program() -> Option<String> {
    let path = std::env::current_exe().ok()?;
    Some(path.file_name()?.to_string_lossy().into_owned())
}

/// Has this process's agents listed as a proxy or a relay.
pub fn set_command(command: Command) {
    COMMAND.get_or_init(|| command);
}

/// Counts a write that has neither an XID nor the mark `local`.
pub fn count_unmarked_write() {
    UNMARKED_WRITES.fetch_add(1, Relaxed);
}

/// The number of such writes so far.
#[must_use]
pub fn unmarked_writes() -> u64 {
    UNMARKED_WRITES.load(Relaxed)
}

/// Counts a write that was refused because it had neither an XID nor a mark.
pub fn count_refused_write() {
    REFUSED_WRITES.fetch_add(1, Relaxed);
}

/// The value of [the header](accede_proto::header::PROCESS) for a service.
#[must_use]
pub fn describe_service(name: &str) -> AsciiMetadataValue {
    describe("service", name, &[])
}

/// The same for an agent, and in a report about a database, whether that has a synchronous replica.
#[must_use]
pub fn describe_agent(name: &str, is_synchronous: Option<bool>) -> AsciiMetadataValue {
    let command = COMMAND.get().map(|it| (it.kind, it.name.as_str(), it.mode));
    let (kind, name, mode) = command.unwrap_or(("agent", name, ""));
    let is_synchronous = is_synchronous.map(|it| it.to_string()).unwrap_or_default();
    let more = [
        ("mode", mode),
        ("unmarked_writes", &unmarked_writes().to_string()),
        ("refused_writes", &REFUSED_WRITES.load(Relaxed).to_string()),
        ("synchronous", &is_synchronous),
    ];
    describe(kind, name, &more)
}

fn describe(kind: &str, name: &str, more: &[(&str, &str)]) -> AsciiMetadataValue {
    let started = *FIRST_DESCRIBED;
    let opted_out = COMMAND.get().map(|it| it.opted_out.join(","));
    let opted_out = opted_out.unwrap_or_default();
    let fields = [
        ("kind", kind),
        ("name", name),
        ("library", "rust"),
        ("version", env!("CARGO_PKG_VERSION")),
        ("safety", if opted_out.is_empty() { "1" } else { "0" }),
        ("opted_out", &opted_out),
        ("host", host()),
        ("pid", &std::process::id().to_string()),
        (
            "uptime_ms",
            &(clock::now() - started).as_millis().to_string(),
        ),
    ];
    let pairs = (fields.iter().chain(more))
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    let form = Vec::from_iter(pairs).join("&");
    form.parse().expect("the encoding leaves only ASCII")
}
