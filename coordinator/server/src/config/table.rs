//! The one table of what can be set.

use std::{path::Path, time::Duration};

use accede_core::limits as core_limits;
use accede_log::MAX_SEGMENT_BYTES;

use super::{Raw, VARIABLE_PREFIX};
use accede_explain::text::parse_duration;

use crate::limits;

/// One thing that can be set.
#[derive(Debug)]
#[non_exhaustive]
pub struct Setting {
    /// Its name in the file; as a variable in capitals after `ACCEDE_`.
    pub key: &'static str,
    /// Its flag, without the dashes.
    pub flag: &'static str,
    /// What it takes, for people.
    pub allowed: &'static str,
    /// What it does, for people.
    pub about: &'static str,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Text,
    Path,
    /// One of a few.
    Word,
    Switch,
    List,
    Number {
        min: u64,
        max: u64,
    },
    Bytes {
        min: u64,
        max: u64,
    },
    Duration {
        min: Duration,
        max: Duration,
    },
}

impl Setting {
    /// Its environment variable.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("{VARIABLE_PREFIX}{}", self.key.to_uppercase())
    }

    /// Whether its flag can stand without a value, which means `true`.
    #[must_use]
    pub fn is_switch(&self) -> bool {
        matches!(self.kind, Kind::Switch)
    }

    /// What the file or the text says, in the form that `Settings` takes.
    pub(super) fn read(&self, raw: &Raw) -> Result<String, String> {
        match (&self.kind, raw) {
            // Made before quotes and spaces were taken off: it may hold a log.
            (Kind::Path, Raw::Text(text)) if Path::new(text).exists() => Ok(text.clone()),
            (Kind::List, Raw::Text(text)) => self.read_text(text),
            (_, Raw::Text(text)) => self.read_text(bare(text)),
            (Kind::List, Raw::List(items)) => Ok(items.join(" ")),
            (Kind::Switch, Raw::Switch(on)) => Ok(on.to_string()),
            (Kind::Number { min, max } | Kind::Bytes { min, max }, Raw::Number(number)) => {
                in_range(*number, *min, *max)
            }
            (_, Raw::Number(_)) => Err("is of the wrong type: a number".to_owned()),
            (_, Raw::Switch(_)) => Err("is of the wrong type: true or false".to_owned()),
            (_, Raw::List(_)) => Err("is of the wrong type: a list".to_owned()),
            (_, Raw::Other(what)) => Err(format!("is of the wrong type: {what}")),
        }
    }

    fn read_text(&self, text: &str) -> Result<String, String> {
        match &self.kind {
            Kind::Text | Kind::Path => Ok(text.to_owned()),
            Kind::Word => Ok(text.to_ascii_lowercase()),
            Kind::Switch => match text.to_ascii_lowercase() {
                word if matches!(word.as_str(), "true" | "false") => Ok(word),
                _ => Err("is of the wrong type: a text".to_owned()),
            },
            // With commas between them, or each in quotes.
            Kind::List => {
                let items = text.split_whitespace();
                let items = items.map(|item| item.trim_matches([',', '"', '\'']));
                let items: Vec<&str> = items.filter(|item| !item.is_empty()).collect();
                Ok(items.join(" "))
            }
            Kind::Number { min, max } => {
                let number = text
                    .parse()
                    .map_err(|_| "is not a whole number".to_owned())?;
                in_range(number, *min, *max)
            }
            Kind::Bytes { min, max } => {
                let bytes = parse_bytes(text).ok_or("is not a number of bytes")?;
                in_range(bytes, *min, *max)
            }
            Kind::Duration { min, max } => {
                let duration = parse_duration(text).map_err(|_| "is not a duration")?;
                if duration < *min || duration > *max {
                    let side = if duration < *min { "below" } else { "above" };
                    let bound = if duration < *min { min } else { max };
                    return Err(format!("is {side} {}", show_duration(*bound)));
                }
                Ok(show_duration(duration))
            }
        }
    }
}

/// A value without what shells, files of variables and Windows leave around it: one pair of quotes,
/// spaces, the end of a line.
fn bare(text: &str) -> &str {
    let text = text.trim();
    let inner = ['"', '\'']
        .iter()
        .find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    inner.map_or(text, str::trim)
}

/// Everything that can be set.
pub static SETTINGS: [Setting; 31] = [
    Setting {
        key: "listen",
        flag: "listen",
        allowed: "IP address and port, such as 127.0.0.1:7700 or [::1]:7700; port 0 picks a free \
                  one",
        about: "The address on which the coordinator listens.",
        kind: Kind::Text,
    },
    Setting {
        key: "insecure",
        flag: "insecure",
        allowed: "true or false",
        about: "Allow an address other than loopback without TLS or a file of clients.",
        kind: Kind::Switch,
    },
    Setting {
        key: "data_dir",
        flag: "data-dir",
        allowed: "a directory that nothing else uses; created if absent",
        about: "The directory for the log and its snapshots.",
        kind: Kind::Path,
    },
    Setting {
        key: "name",
        flag: "name",
        allowed: "1 to 128 bytes of text",
        about: "The coordinator's name in logs and tables. In a cluster, one of members.",
        kind: Kind::Text,
    },
    Setting {
        key: "members",
        flag: "members",
        allowed: "3 or 5 host names, each with a port unless that is 7701; empty: no cluster",
        about: "The members of the cluster, this one included.",
        kind: Kind::List,
    },
    Setting {
        key: "peer_listen",
        flag: "peer-listen",
        allowed: "IP address and port; empty: the address of listen with the port of name",
        about: "The address on which a member listens for the others.",
        kind: Kind::Text,
    },
    Setting {
        key: "advertise",
        flag: "advertise",
        allowed: "a host, perhaps with a port; empty: the host of name with the port of listen",
        about: "Where clients are sent when this member leads.",
        kind: Kind::Text,
    },
    Setting {
        key: "tls_certificate",
        flag: "tls-certificate",
        allowed: "a PEM file with a certificate and its chain; empty: no TLS",
        about: "The certificate of the coordinator, for clients and other members.",
        kind: Kind::Path,
    },
    Setting {
        key: "tls_key",
        flag: "tls-key",
        allowed: "a PEM file with a private key that is not encrypted",
        about: "The key of that certificate.",
        kind: Kind::Path,
    },
    Setting {
        key: "tls_ca",
        flag: "tls-ca",
        allowed: "a PEM file with certificates; empty: none",
        about: "The authorities that sign the certificates of members and clients.",
        kind: Kind::Path,
    },
    Setting {
        key: "clients_file",
        flag: "clients-file",
        allowed: "a file with a name and roles on each line; empty: anybody may do anything",
        about: "The file that says who may do what.",
        kind: Kind::Path,
    },
    Setting {
        key: "cluster_id",
        flag: "cluster-id",
        allowed: "32 hexadecimal digits; empty: the one in the data directory, or a new one",
        about: "The cluster that the data directory must belong to.",
        kind: Kind::Text,
    },
    Setting {
        key: "segment_bytes",
        flag: "segment-bytes",
        allowed: "8MiB to 1GiB, as a number of bytes or with KiB, MiB, GiB",
        about: "The size of a new log segment.",
        kind: Kind::Bytes {
            min: limits::MIN_SEGMENT_BYTES,
            max: MAX_SEGMENT_BYTES,
        },
    },
    Setting {
        key: "snapshot_entries",
        flag: "snapshot-entries",
        allowed: "a whole number from 1",
        about: "A snapshot is taken after this many log entries, or earlier because of \
                snapshot_bytes.",
        kind: Kind::Number {
            min: 1,
            max: i64::MAX as u64,
        },
    },
    Setting {
        key: "snapshot_bytes",
        flag: "snapshot-bytes",
        allowed: "from 1, as a number of bytes or with KiB, MiB, GiB",
        about: "A snapshot is taken after this many bytes of log entries, or earlier because of \
                snapshot_entries.",
        kind: Kind::Bytes {
            min: 1,
            max: i64::MAX as u64,
        },
    },
    Setting {
        key: "retention",
        flag: "retention",
        allowed: "10s to 30d, as a number with ms, s, min, h or d",
        about: "How long ended transactions are remembered, unless there are more than \
                retention_transactions.",
        kind: Kind::Duration {
            min: Duration::from_millis(core_limits::MIN_RETENTION_MS),
            max: Duration::from_millis(core_limits::MAX_RETENTION_MS),
        },
    },
    Setting {
        key: "retention_transactions",
        flag: "retention-transactions",
        allowed: "1000 to 1048576",
        about: "The maximum number of ended transactions that are remembered, at about 1 KiB each.",
        kind: Kind::Number {
            min: core_limits::MIN_RETENTION_TRANSACTIONS,
            max: core_limits::MAX_RETENTION_TRANSACTIONS,
        },
    },
    Setting {
        key: "archive",
        flag: "archive",
        allowed: "a directory that nothing else uses, created if absent; empty: no archive",
        about: "The directory for the history: every transaction that ends is written there.",
        kind: Kind::Path,
    },
    Setting {
        key: "archive_bytes",
        flag: "archive-bytes",
        allowed: "from 16MiB, as a number of bytes or with KiB, MiB, GiB",
        about: "The maximum size of the archive. Its oldest files are deleted to make room.",
        kind: Kind::Bytes {
            min: limits::MIN_ARCHIVE_BYTES,
            max: i64::MAX as u64,
        },
    },
    Setting {
        key: "saga_callbacks",
        flag: "saga-callbacks",
        allowed: "URL prefixes such as https://host:port/path/ and grpcs://host:port, or http:// \
                  and grpc:// without TLS; separated by spaces, or a list in the file; empty: none",
        about: "For steps of sagas and for messages, the coordinator may only call URLs that begin \
                with one of these prefixes.",
        kind: Kind::List,
    },
    Setting {
        key: "saga_callbacks_strict",
        flag: "saga-callbacks-strict",
        allowed: "URL prefixes as in saga_callbacks, each below one of those; empty: none",
        about: "Services that compare repeated requests, as ready-made software for the header \
                Idempotency-Key does. The coordinator sends them the same body in all attempts, \
                and puts the key in quotes.",
        kind: Kind::List,
    },
    Setting {
        key: "saga_callback_ca",
        flag: "saga-callback-ca",
        allowed: "a PEM file with certificates; empty: none",
        about: "Certificate authorities to trust for https and grpcs callbacks and collectors, in \
                addition to those of the system. The file is read at the start.",
        kind: Kind::Path,
    },
    Setting {
        key: "seata_listen",
        flag: "seata-listen",
        allowed: "an IP address and a port, such as 127.0.0.1:8091; empty: none",
        about: "Where clients of Apache Seata connect. Whoever reaches it can decide any transaction.",
        kind: Kind::Text,
    },
    Setting {
        key: "dtm_listen",
        flag: "dtm-listen",
        allowed: "an IP address and a port, such as 127.0.0.1:36789; empty: none",
        about: "Where DTM's SDKs connect by HTTP. With this or dtm_grpc_listen, retention is 30d unless it is set.",
        kind: Kind::Text,
    },
    Setting {
        key: "dtm_grpc_listen",
        flag: "dtm-grpc-listen",
        allowed: "an IP address and a port, such as 127.0.0.1:36790; empty: none",
        about: "Where DTM's SDKs connect by gRPC.",
        kind: Kind::Text,
    },
    Setting {
        key: "console",
        flag: "console",
        allowed: "auto, on or off",
        about: "Whether the port has the pages at /console. With auto it has them on loopback, and \
                with TLS and a file of clients.",
        kind: Kind::Word,
    },
    Setting {
        key: "trace_endpoint",
        flag: "trace-endpoint",
        allowed: "a URL such as http://HOST:4318 or grpc://HOST:4317; empty: none",
        about: "The collector that spans are sent to by OTLP. Without one, nothing is traced.",
        kind: Kind::Text,
    },
    Setting {
        key: "trace_url",
        flag: "trace-url",
        allowed: "a URL with {trace_id} in it; empty: none",
        about: "Where the console links to for the trace of a transaction.",
        kind: Kind::Text,
    },
    Setting {
        key: "worker_threads",
        flag: "worker-threads",
        allowed: "1 to 64",
        about: "Threads that serve connections. On few cores, one thread is fastest, because all \
                work for a message stays on one core. With 1, each port for DTM has one more.",
        kind: Kind::Number {
            min: 1,
            max: limits::MOST_WORKER_THREADS,
        },
    },
    Setting {
        key: "log_format",
        flag: "log-format",
        allowed: "text or json",
        about: "The format of the daemon's own log, which goes to stderr.",
        kind: Kind::Word,
    },
    Setting {
        key: "log_filter",
        flag: "log-filter",
        allowed: "directives such as info or warn,accede_server=debug",
        about: "What the daemon writes to its own log.",
        kind: Kind::Text,
    },
];

fn in_range(number: u64, min: u64, max: u64) -> Result<String, String> {
    match number {
        _ if number < min => Err(format!("is below {min}")),
        _ if number > max => Err(format!("is above {max}")),
        _ => Ok(number.to_string()),
    }
}

/// Units of durations with their milliseconds, the largest first.
const DURATION_UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("min", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// The shortest form that [`parse_duration`] reads back.
pub(super) fn show_duration(duration: Duration) -> String {
    let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let whole = |(_, factor): &&(&str, u64)| ms.is_multiple_of(*factor);
    let (name, factor) = DURATION_UNITS.iter().find(whole).unwrap_or(&("ms", 1));
    format!("{}{name}", ms / factor)
}

/// Reads `67108864`, `64MiB`, `64 MiB`.
fn parse_bytes(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor: u64 = match unit.trim_start().to_ascii_lowercase().as_str() {
        "" => 1,
        "kib" => 1024,
        "mib" => 1024 * 1024,
        "gib" => 1024 * 1024 * 1024,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}
