//! The table of all settings.

use std::time::Duration;

use accede_core::limits as core_limits;
use accede_log::MAX_SEGMENT_BYTES;

use super::{VARIABLE_PREFIX, value::Kind};
use crate::limits;

/// The definition of a setting.
#[derive(Debug)]
#[non_exhaustive]
pub struct Setting {
    /// The key in the configuration file. The environment variable is `ACCEDE_` plus the key in
    /// uppercase.
    pub key: &'static str,
    /// The flag, without the dashes.
    pub flag: &'static str,
    /// A description of the allowed values.
    pub allowed: &'static str,
    /// A description of the setting's effect.
    pub about: &'static str,
    pub(super) kind: Kind,
}

impl Setting {
    /// The name of the setting's environment variable.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("{VARIABLE_PREFIX}{}", self.key.to_uppercase())
    }

    /// Whether the flag can be given without a value, which means `true`.
    #[must_use]
    pub fn is_switch(&self) -> bool {
        matches!(self.kind, Kind::Switch)
    }
}

/// All settings.
pub static SETTINGS: [Setting; 46] = [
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
        about: "Allow listening on a non-loopback address without TLS or a clients file.",
        kind: Kind::Switch,
    },
    Setting {
        key: "insecure_compat_ports",
        flag: "insecure-compat-ports",
        allowed: "true or false",
        about: "Allow non-loopback addresses for the Seata and DTM ports, which have no TLS or \
         authentication. Unlike insecure, it does not apply to the client and peer ports.",
        kind: Kind::Switch,
    },
    Setting {
        key: "data_dir",
        flag: "data-dir",
        allowed: "a dedicated directory; created if absent",
        about: "The directory for the log and its snapshots, unless store is set.",
        kind: Kind::Path,
    },
    Setting {
        key: "store",
        flag: "store",
        allowed: "a postgres://, mysql:// or mariadb:// URL; unset: the log is in data_dir",
        about: "The database for the log, which any number of instances can share. It excludes \
         members.",
        kind: Kind::Database,
    },
    Setting {
        key: "store_failover",
        flag: "store-failover",
        allowed: "wait or continue; continue-unchecked if the storage replicates",
        about: "What to do if the store has failed over and the last leader is gone: wait for \
         `accede cluster recover`, or continue, which acts as wait without synchronous replication.",
        kind: Kind::Word,
    },
    Setting {
        key: "name",
        flag: "name",
        allowed: "1 to 128 bytes of text",
        about: "The coordinator's name in logs and command output. In a cluster, it must be listed \
         in members. With a store, it is the peer address, and defaults to this machine's.",
        kind: Kind::Text,
    },
    Setting {
        key: "members",
        flag: "members",
        allowed: "3 or 5 host names, each with an optional port (default 7701); empty: single node",
        about: "All members of the cluster, including this one.",
        kind: Kind::List,
    },
    Setting {
        key: "peer_listen",
        flag: "peer-listen",
        allowed: "IP address and port; empty: the address from listen with the port from name; \
                  off: a single instance on a store",
        about: "The address on which this member listens for other members.",
        kind: Kind::Text,
    },
    Setting {
        key: "advertise",
        flag: "advertise",
        allowed: "a host with an optional port; empty: the host from name with the port from listen",
        about: "The address under which clients reach this member. It may be one load balancer for \
         all members, which do not use it themselves.",
        kind: Kind::Text,
    },
    Setting {
        key: "election_timeout",
        flag: "election-timeout",
        allowed: "600ms to 1min, as a number with ms, s or min",
        about: "How long the leader may be silent before the members elect another. The other \
         timeouts between members grow in proportion.",
        kind: Kind::Duration {
            min: accede_log::cluster::limits::ELECTION_LEAST,
            max: Duration::from_secs(60),
        },
    },
    Setting {
        key: "tls_certificate",
        flag: "tls-certificate",
        allowed: "a PEM file with a certificate and its chain, unless ACCEDE_TLS_CERTIFICATE_PEM has \
                  its content; empty: no TLS",
        about: "The TLS certificate that the coordinator presents to clients and other members.",
        kind: Kind::Path,
    },
    Setting {
        key: "tls_key",
        flag: "tls-key",
        allowed: "a PEM file with an unencrypted private key, unless ACCEDE_TLS_KEY_PEM has its \
                  content",
        about: "The private key for tls_certificate.",
        kind: Kind::Path,
    },
    Setting {
        key: "tls_ca",
        flag: "tls-ca",
        allowed: "a PEM file with certificates, unless ACCEDE_TLS_CA_PEM has its content; empty: none",
        about: "The certificate authorities that sign member and client certificates.",
        kind: Kind::Path,
    },
    Setting {
        key: "clients_file",
        flag: "clients-file",
        allowed: "a file with a name and roles on each line, unless ACCEDE_CLIENTS_TEXT has its \
                  content; empty: every client has full access",
        about: "The file that lists clients and their roles.",
        kind: Kind::Path,
    },
    Setting {
        key: "cluster_id",
        flag: "cluster-id",
        allowed: "32 hexadecimal digits; empty: the id in the data directory, or a new one",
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
        allowed: "a whole number, at least 1",
        about: "Take a snapshot after this many log entries, unless snapshot_bytes is reached first. \
         With a store, the default is 100000.",
        kind: Kind::Number {
            min: 1,
            max: i64::MAX as u64,
        },
    },
    Setting {
        key: "snapshot_bytes",
        flag: "snapshot-bytes",
        allowed: "at least 1, as a number of bytes or with KiB, MiB, GiB",
        about: "Take a snapshot after this many bytes of log entries, unless snapshot_entries is \
         reached first. With a store, the default is 32MiB.",
        kind: Kind::Bytes {
            min: 1,
            max: i64::MAX as u64,
        },
    },
    Setting {
        key: "retention",
        flag: "retention",
        allowed: "10s to 30d, as a number with ms, s, min, h or d",
        about: "How long ended transactions are retained, unless there are more than \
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
        about: "The maximum number of ended transactions to retain. Each takes about 150 bytes of \
         memory, and 1 KiB more once a search has read it.",
        kind: Kind::Number {
            min: core_limits::MIN_RETENTION_TRANSACTIONS,
            max: core_limits::MAX_RETENTION_TRANSACTIONS,
        },
    },
    Setting {
        key: "max_branches",
        flag: "max-branches",
        allowed: "1024 to 1000000",
        about: "The maximum number of branches per transaction. Each autocommit statement is a \
         branch, and takes about 500 bytes of memory.",
        kind: Kind::Number {
            min: core_limits::MAX_BRANCHES as u64,
            max: core_limits::MAX_BRANCH_LIMIT as u64,
        },
    },
    Setting {
        key: "wait_first",
        flag: "wait-first",
        allowed: "true or false",
        about: "Let AT's writers wait for their turn at a busy row before they lock it. Otherwise \
         they wait at their commit, and fail if the row's owner rolls back.",
        kind: Kind::Switch,
    },
    Setting {
        key: "archive",
        flag: "archive",
        allowed: "a dedicated directory, created if absent; empty: no archive",
        about: "The directory for the transaction history. Every transaction is written there when \
         it ends.",
        kind: Kind::Path,
    },
    Setting {
        key: "archive_bytes",
        flag: "archive-bytes",
        allowed: "at least 16MiB, as a number of bytes or with KiB, MiB, GiB",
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
                  and grpc:// without TLS, or networks such as grpc://10.42.0.0/16; \
                  separated by spaces, or a list in the file; empty: none",
        about: "The allowlist for callbacks. For saga steps and messages, the coordinator only calls \
         URLs that begin with one of these prefixes.",
        kind: Kind::List,
    },
    Setting {
        key: "saga_callbacks_strict",
        flag: "saga-callbacks-strict",
        allowed: "URL prefixes as in saga_callbacks, each covered by one of those; empty: none",
        about: "Services that compare a retry with the original request, as standard Idempotency-Key \
         middleware does. The coordinator sends them the same body on every attempt, and \
         quotes the key.",
        kind: Kind::List,
    },
    Setting {
        key: "saga_callback_ca",
        flag: "saga-callback-ca",
        allowed: "a PEM file with certificates; empty: none",
        about: "Certificate authorities to trust for https and grpcs callbacks, registries and trace collectors, \
         in addition to the system's. The file is read at startup.",
        kind: Kind::Path,
    },
    Setting {
        key: "callback_credentials",
        flag: "callback-credentials",
        allowed: "a TOML file with a [[service]] for each URL prefix; empty: none",
        about: "Signing secrets and fixed headers for callbacks. The file is reloaded when it changes.",
        kind: Kind::Path,
    },
    Setting {
        key: "seata_listen",
        flag: "seata-listen",
        allowed: "IP address and port, such as 127.0.0.1:8091; empty: disabled",
        about: "The address for Apache Seata clients. Any client that can reach it can decide any \
         transaction.",
        kind: Kind::Text,
    },
    Setting {
        key: "seata_registry",
        flag: "seata-registry",
        allowed: "URLs such as nacos://HOST:8848?namespace=ID or eureka://HOST:8761; empty: none",
        about: "The registries in which the Seata listener registers itself.",
        kind: Kind::List,
    },
    Setting {
        key: "seata_plain_xids",
        flag: "seata-plain-xids",
        allowed: "auto, on or off",
        about: "Whether Seata clients get XIDs of 16 hex digits instead of 0.0.0.0:0:NUMBER. With \
         auto, they do in a cluster, where they would otherwise log an error for each request.",
        kind: Kind::Word,
    },
    Setting {
        key: "seata_xa_strict",
        flag: "seata-xa-strict",
        allowed: "true or false",
        about: "Roll back the whole transaction when a Seata client reports that an XA branch has \
         failed or was rolled back locally. Otherwise the transaction can commit without that branch.",
        kind: Kind::Switch,
    },
    Setting {
        key: "dtm_listen",
        flag: "dtm-listen",
        allowed: "IP address and port, such as 127.0.0.1:36789; empty: disabled",
        about: "The address for DTM SDKs that use HTTP. If this or dtm_grpc_listen is set, retention \
         defaults to 30d.",
        kind: Kind::Text,
    },
    Setting {
        key: "dtm_grpc_listen",
        flag: "dtm-grpc-listen",
        allowed: "IP address and port, such as 127.0.0.1:36790; empty: disabled",
        about: "The address for DTM SDKs that use gRPC.",
        kind: Kind::Text,
    },
    Setting {
        key: "dtm_registry",
        flag: "dtm-registry",
        allowed: "URLs such as etcd://HOST:2379/dtmservice; empty: none",
        about: "The etcd clusters in which the services of go-zero and Kratos are looked up. If a URL \
         has a path, the DTM listener registers itself under that name.",
        kind: Kind::List,
    },
    Setting {
        key: "dtm_services",
        flag: "dtm-services",
        allowed: "entries such as consul://consul:8500/stock.rpc=stock:9000; empty: none",
        about: "The hosts to call for a DTM branch whose service name has this prefix.",
        kind: Kind::List,
    },
    Setting {
        key: "dtm_request_timeout",
        flag: "dtm-request-timeout",
        allowed: "1s to 1d, as a number with ms, s, min, h or d",
        about: "The timeout of a call to a DTM branch, unless the request sets one. DTM's \
         RequestTimeout.",
        kind: Kind::Duration {
            min: Duration::from_secs(1),
            max: Duration::from_millis(core_limits::MAX_TIMEOUT_MS as u64),
        },
    },
    Setting {
        key: "dtm_timeout_to_fail",
        flag: "dtm-timeout-to-fail",
        allowed: "1s to 1d, as a number with ms, s, min, h or d",
        about: "The time after which a prepared DTM transaction is rolled back or checked, unless the \
         request sets one. DTM's TimeoutToFail.",
        kind: Kind::Duration {
            min: Duration::from_secs(1),
            max: Duration::from_millis(core_limits::MAX_TIMEOUT_MS as u64),
        },
    },
    Setting {
        key: "dtm_retry_interval",
        flag: "dtm-retry-interval",
        allowed: "0s to 10min, as a number with ms, s, min, h or d",
        about: "The minimum delay before a DTM branch is called again, unless the request sets one. \
         DTM's RetryInterval.",
        kind: Kind::Duration {
            min: Duration::ZERO,
            max: Duration::from_millis(core_limits::MAX_RETRY_AFTER_MS as u64),
        },
    },
    Setting {
        key: "console",
        flag: "console",
        allowed: "auto, on or off",
        about: "Whether to serve the web console at /console. With auto, it is served on loopback, \
         or when both TLS and a clients file are configured.",
        kind: Kind::Word,
    },
    Setting {
        key: "trace_endpoint",
        flag: "trace-endpoint",
        allowed: "a URL such as http://HOST:4318 or grpc://HOST:4317; empty: none",
        about: "The OTLP collector to which spans are exported. Without one, tracing is disabled.",
        kind: Kind::Text,
    },
    Setting {
        key: "trace_url",
        flag: "trace-url",
        allowed: "a URL that contains {trace_id}; empty: none",
        about: "The URL template for the console's link to a transaction's trace.",
        kind: Kind::Text,
    },
    Setting {
        key: "worker_threads",
        flag: "worker-threads",
        allowed: "1 to 64",
        about: "The number of threads that serve connections. On few cores, one thread is fastest, \
         because all work for a message stays on one core. With 1, each DTM listener gets an \
         additional thread.",
        kind: Kind::Number {
            min: 1,
            max: limits::MOST_WORKER_THREADS,
        },
    },
    Setting {
        key: "log_format",
        flag: "log-format",
        allowed: "text or json",
        about: "The format of the daemon's diagnostic log, which goes to stderr.",
        kind: Kind::Word,
    },
    Setting {
        key: "log_filter",
        flag: "log-filter",
        allowed: "directives such as info or warn,accede_server=debug",
        about: "The filter for the daemon's diagnostic log.",
        kind: Kind::Text,
    },
];
