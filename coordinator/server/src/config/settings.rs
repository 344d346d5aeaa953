//! The daemon's configuration and its validation.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use accede_core::{Retention, limits as core_limits};

use accede_log::{ClusterId, LogConfig, SnapshotEvery, fs::Fs, rows::AfterFailover};
use accede_proto::{secret::redact, v1::EffectiveSettings};
use accede_store::Database;

use crate::{
    Error,
    access::Access,
    compat::{dtm::services::Services, port::Protocol, registries::Registries},
    dispatch::callbacks::{Allowed, Trust},
    limits,
    telemetry::{archive::ArchiveConfig, traces::Collector},
};

/// The default client port.
pub const DEFAULT_PORT: u16 = 7700;

/// The default name. An instance on a store replaces it with its address.
pub(crate) const DEFAULT_NAME: &str = "accede";

/// The placeholder for the trace id in the `trace_url` setting.
pub(crate) const TRACE_ID: &str = "{trace_id}";

/// The cluster id that all coordinators with a temporary data directory share.
const TRIALS: ClusterId = ClusterId(0xacce_deac_cede_acce_deac_cede_acce_deac);

/// The daemon's configuration. Start from [`ServerConfig::new`] and override fields as needed.
#[derive(Clone)]
#[non_exhaustive]
pub struct ServerConfig {
    /// The directory that holds the log; created if absent.
    pub data_dir: PathBuf,
    /// The database that holds the log instead of `data_dir`. It excludes `members`.
    pub store: Option<Database>,
    /// What to do if the database has failed over and the last leader does not return.
    pub store_failover: AfterFailover,
    /// The address to listen on; port 0 picks a free port.
    pub listen: SocketAddr,
    /// Whether the daemon may listen on a non-loopback address without TLS or a clients file.
    pub insecure: bool,
    /// Allows non-loopback addresses for the Seata and DTM ports only.
    pub insecure_compat_ports: bool,
    /// The name shown to operators. In a cluster, it must be one of `members`.
    pub name: String,
    /// All members of the cluster, including this one.
    pub members: Vec<String>,
    /// The address on which this member listens for other members.
    pub peer_listen: Option<SocketAddr>,
    /// Whether an instance on a store has no peer port, which is `peer_listen = "off"`.
    pub is_isolated: bool,
    /// The address to which clients are redirected when this member is the leader.
    pub advertise: Option<String>,
    /// How long the leader may be silent before the members elect another.
    pub election_timeout: Duration,
    /// The TLS certificate that the coordinator presents to clients and other members.
    pub tls_certificate: Option<PathBuf>,
    /// The private key for `tls_certificate`.
    pub tls_key: Option<PathBuf>,
    /// The certificate authorities that sign member and client certificates.
    pub tls_ca: Option<PathBuf>,
    /// The file that lists clients and their roles.
    pub clients_file: Option<PathBuf>,
    /// The cluster that the directory must belong to. `None` uses the id on disk, or generates one.
    pub cluster_id: Option<ClusterId>,
    /// The size of a log segment in bytes; at least [`limits::MIN_SEGMENT_BYTES`].
    pub segment_bytes: u64,
    /// The number of log entries that triggers a snapshot.
    pub snapshot_entries: u64,
    /// The number of logged bytes that triggers a snapshot.
    pub snapshot_bytes: u64,
    /// How long an ended transaction is retained.
    pub retention: Duration,
    /// The maximum number of ended transactions to retain. The oldest are forgotten first.
    pub retention_transactions: u64,
    /// The maximum number of branches per transaction.
    pub max_branches: u32,
    /// Whether writers wait for their turn at a row before they lock it.
    pub wait_first: bool,
    /// The directory for the archive of ended transactions. `None` disables the archive.
    pub archive: Option<PathBuf>,
    /// The maximum size of the archive in bytes. The oldest file is deleted first.
    pub archive_bytes: u64,
    /// The URL prefixes that the coordinator may call for saga steps. If empty, it calls no URLs.
    pub saga_callbacks: Vec<String>,
    /// The prefixes among `saga_callbacks` whose services strictly enforce `Idempotency-Key`
    /// semantics, and so require the same body in every retry.
    pub saga_callbacks_strict: Vec<String>,
    /// A PEM file of certificate authorities to trust for TLS callbacks, in addition to the
    /// system's.
    pub saga_callback_ca: Option<PathBuf>,
    /// The file with signing secrets and fixed headers for callbacks.
    pub callback_credentials: Option<PathBuf>,
    /// The address for Seata clients. `None` disables the listener.
    pub seata_listen: Option<SocketAddr>,
    /// The URLs of the Nacos and Eureka servers in which the Seata listener registers.
    pub seata_registry: Vec<String>,
    /// Whether the XIDs given to Seata clients omit the coordinator's address. With `None`, they
    /// omit it only in a cluster.
    pub seata_plain_xids: Option<bool>,
    /// Whether an XA branch that a Seata client rolls back locally rolls back its transaction.
    pub seata_xa_strict: bool,
    /// The address for DTM SDKs that use HTTP. `None` disables the listener. Combine it with a long
    /// `retention`, because DTM clients may resend a gid much later.
    pub dtm_listen: Option<SocketAddr>,
    /// The address for DTM SDKs that use gRPC. `None` disables the listener.
    pub dtm_grpc_listen: Option<SocketAddr>,
    /// The URLs of the etcd clusters in which services are looked up and the DTM listener registers.
    pub dtm_registry: Vec<String>,
    /// Service names and their hosts, each as `PREFIX=HOST:PORT,…`.
    pub dtm_services: Vec<String>,
    /// DTM's server-wide timeouts.
    pub dtm: accede_dtm::Defaults,
    /// Whether to serve the console. `None` serves it on loopback, or when both TLS and a clients
    /// file are configured.
    pub console: Option<bool>,
    /// The collector to which spans are exported. `None` disables tracing.
    pub trace_endpoint: Option<String>,
    /// The URL template for the console's trace links, containing `{trace_id}`.
    pub trace_url: Option<String>,
    /// The file system that the log uses. Crash tests substitute a simulated one.
    pub fs: Arc<dyn Fs>,
    /// Environment variables that start with `ACCEDE_` but are not settings. They are reported at
    /// startup.
    pub(crate) ignored: Vec<String>,
    /// The contents of the variables that replace files, by the placeholder in the file's setting.
    pub(crate) secrets: BTreeMap<PathBuf, String>,
    /// The secrets that sign calls to loopback URLs. If there are any, all such URLs are allowed.
    pub(crate) loopback_secrets: Vec<String>,
    /// Other logs have the same cluster id, so an agent that has seen more proves no rewind.
    pub(crate) shares_cluster_id: bool,
    /// The effective settings, for the console.
    pub(crate) effective: EffectiveSettings,
}

/// Omits the URLs, which may hold secrets.
impl std::fmt::Debug for ServerConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerConfig")
            .field("data_dir", &self.data_dir)
            .field("listen", &self.listen)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl ServerConfig {
    /// Creates the default configuration, which listens on loopback, port 7700.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let log = LogConfig::new("");
        Self {
            data_dir: data_dir.into(),
            store: None,
            store_failover: AfterFailover::Wait,
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT)),
            insecure: false,
            insecure_compat_ports: false,
            name: DEFAULT_NAME.to_owned(),
            members: Vec::new(),
            peer_listen: None,
            is_isolated: false,
            advertise: None,
            election_timeout: log.election_timeout,
            tls_certificate: None,
            tls_key: None,
            tls_ca: None,
            clients_file: None,
            cluster_id: None,
            segment_bytes: log.segment_bytes,
            snapshot_entries: log.snapshot_every.entries,
            snapshot_bytes: log.snapshot_every.bytes,
            retention: Duration::from_millis(core_limits::RETENTION_MS),
            retention_transactions: core_limits::RETENTION_TRANSACTIONS,
            max_branches: core_limits::BRANCHES,
            wait_first: true,
            archive: None,
            archive_bytes: limits::ARCHIVE_BYTES,
            saga_callbacks: Vec::new(),
            saga_callbacks_strict: Vec::new(),
            saga_callback_ca: None,
            callback_credentials: None,
            seata_listen: None,
            seata_registry: Vec::new(),
            seata_plain_xids: None,
            seata_xa_strict: true,
            dtm_listen: None,
            dtm_grpc_listen: None,
            dtm_registry: Vec::new(),
            dtm_services: Vec::new(),
            dtm: accede_dtm::Defaults::default(),
            console: None,
            trace_endpoint: None,
            trace_url: None,
            effective: EffectiveSettings::default(),
            fs: log.fs,
            ignored: Vec::new(),
            secrets: BTreeMap::new(),
            loopback_secrets: Vec::new(),
            shares_cluster_id: false,
        }
    }

    /// Configures a coordinator whose data directory is temporary.
    ///
    /// Unless a cluster id is set, this selects the id that all such coordinators share. A database
    /// or a running agent that was used with one of them accepts the next, but only the same data
    /// directory can finish the work that was still open.
    pub fn for_trials(&mut self) {
        self.shares_cluster_id |= self.cluster_id.is_none();
        self.cluster_id.get_or_insert(TRIALS);
    }

    /// Lets the coordinator call any loopback URL, for development. The calls are signed with
    /// `secrets`, which are separated by spaces, unless `callback_credentials` covers the URL.
    ///
    /// # Errors
    /// What a secret must look like.
    pub fn call_loopback(&mut self, secrets: &str) -> Result<(), &'static str> {
        let secrets: Vec<String> = secrets.trim().split(' ').map(str::to_owned).collect();
        for secret in &secrets {
            crate::access::signing_key(secret)?;
        }
        self.loopback_secrets = secrets;
        Ok(())
    }

    /// Validates the configuration without changing anything.
    ///
    /// # Errors
    /// [`Error::OffLoopback`] and [`Error::Setting`].
    pub fn check(&self) -> Result<(), Error> {
        if !self.insecure && !self.is_protected() {
            return Err(Error::OffLoopback {
                address: self.listen,
            });
        }
        let range = limits::MIN_SEGMENT_BYTES..=accede_log::MAX_SEGMENT_BYTES;
        if !range.contains(&self.segment_bytes) {
            return Err(setting(
                "segment_bytes",
                &self.segment_bytes,
                format!("it must be between {} and {}", range.start(), range.end()),
            ));
        }
        for (name, value) in [
            ("snapshot_entries", self.snapshot_entries),
            ("snapshot_bytes", self.snapshot_bytes),
        ] {
            if value == 0 {
                return Err(setting(name, &value, "it must be at least 1".into()));
            }
        }
        let most = Duration::from_millis(core_limits::MAX_RETENTION_MS);
        let range = Duration::from_millis(core_limits::MIN_RETENTION_MS)..=most;
        if !range.contains(&self.retention) {
            let reason = format!("it must be between {:?} and {most:?}", range.start());
            return Err(setting(
                "retention",
                &format!("{:?}", self.retention),
                reason,
            ));
        }
        let range =
            core_limits::MIN_RETENTION_TRANSACTIONS..=core_limits::MAX_RETENTION_TRANSACTIONS;
        if !range.contains(&self.retention_transactions) {
            return Err(setting(
                "retention_transactions",
                &self.retention_transactions,
                format!("it must be between {} and {}", range.start(), range.end()),
            ));
        }
        if self.archive_bytes < limits::MIN_ARCHIVE_BYTES {
            let reason = format!("it must be at least {}", limits::MIN_ARCHIVE_BYTES);
            return Err(setting("archive_bytes", &self.archive_bytes, reason));
        }
        if let Some(archive) = &self.archive
            && self.store.is_none()
            && archive.starts_with(&self.data_dir)
        {
            let reason = "it must be a separate directory, outside data_dir".to_owned();
            return Err(setting("archive", &archive.display(), reason));
        }
        self.trust()?;
        self.collector()?;
        self.check_compat_ports()?;
        self.dtm_services()?;
        Registries::read(self)?;
        self.check_cluster()?;
        Access::read(self)?;
        if self.name.is_empty() || self.name.len() > accede_core::limits::MAX_NAME_BYTES {
            let most = accede_core::limits::MAX_NAME_BYTES;
            let reason = format!("it must be 1 to {most} bytes long");
            return Err(setting("name", &format!("{:?}", self.name), reason));
        }
        Ok(())
    }

    /// The configured Seata and DTM ports, each with the key of its setting.
    pub(crate) fn compat_ports(
        &self,
    ) -> impl Iterator<Item = (&'static str, Protocol, SocketAddr)> {
        let all = [
            ("seata_listen", Protocol::Seata, self.seata_listen),
            ("dtm_listen", Protocol::Dtm, self.dtm_listen),
            ("dtm_grpc_listen", Protocol::Dtm, self.dtm_grpc_listen),
        ];
        all.into_iter()
            .filter_map(|(key, protocol, at)| Some((key, protocol, at?)))
    }

    fn check_compat_ports(&self) -> Result<(), Error> {
        let reason = "its clients use neither TLS nor authentication; restrict access to the port, and set \
         insecure_compat_ports";
        let is_allowed = self.insecure || self.insecure_compat_ports;
        match self
            .compat_ports()
            .find(|(.., at)| !is_allowed && !at.ip().is_loopback())
        {
            Some((key, _, at)) => Err(setting(key, &at, reason.to_owned())),
            None => Ok(()),
        }
    }

    pub(crate) fn dtm_services(&self) -> Result<Services, Error> {
        Services::read(&self.dtm_services)
            .map_err(|reason| setting("dtm_services", &self.dtm_services.join(" "), reason))
    }

    /// Whether Seata XIDs omit the address. A client that knows several coordinator addresses logs
    /// an error for each XID that contains a different one.
    pub(crate) fn has_plain_seata_xids(&self) -> bool {
        self.seata_plain_xids.unwrap_or(self.has_peers())
    }

    fn is_protected(&self) -> bool {
        self.listen.ip().is_loopback()
            || (self.tls_certificate.is_some() && self.clients_file.is_some())
    }

    /// Whether the setting `console` allows the console.
    #[must_use]
    pub fn has_console(&self) -> bool {
        self.console.unwrap_or(self.is_protected())
    }

    /// The trace collector and its trust store, if one is configured.
    pub(crate) fn collector(&self) -> Result<Option<(Collector, Trust)>, Error> {
        if let Some(url) = &self.trace_url
            && !(url.contains(TRACE_ID)
                && url::Url::parse(&url.replace(TRACE_ID, "0")).is_ok()
                && (url.starts_with("http://") || url.starts_with("https://")))
        {
            return Err(setting(
                "trace_url",
                url,
                format!("it must be a URL, begin with http:// or https://, and contain {TRACE_ID}"),
            ));
        }
        let Some(url) = &self.trace_endpoint else {
            return Ok(None);
        };
        let refuse = |reason| setting("trace_endpoint", url, reason);
        let collector = Collector::at(url).map_err(|reason| refuse(reason.to_owned()))?;
        let trust = Trust::read(url.contains("s://"), self.saga_callback_ca.as_deref());
        Ok(Some((collector, trust.map_err(refuse)?)))
    }

    /// The allowlist of callback URLs.
    pub(crate) fn callbacks(&self) -> Result<Allowed, Error> {
        let allowed = prefixes("saga_callbacks", &self.saga_callbacks, |given| {
            Allowed::read(given.iter().map(String::as_str))
        })?;
        let allowed = allowed.with_loopback(!self.loopback_secrets.is_empty());
        prefixes(
            "saga_callbacks_strict",
            &self.saga_callbacks_strict,
            |given| allowed.with_strict(given.iter().map(String::as_str)),
        )
    }

    /// The trust store for TLS callbacks.
    pub(crate) fn trust(&self) -> Result<Trust, Error> {
        let uses_tls = self.callbacks()?.uses_tls();
        let file = self.saga_callback_ca.as_deref();
        Trust::read(uses_tls, file).map_err(|reason| {
            let value = file.map_or("none".to_owned(), |file| file.display().to_string());
            setting("saga_callback_ca", &value, reason)
        })
    }

    pub(crate) fn archive(&self) -> Option<ArchiveConfig> {
        Some(ArchiveConfig {
            directory: self.archive.clone()?,
            bytes: self.archive_bytes,
        })
    }

    pub(crate) fn retention(&self) -> Retention {
        Retention {
            ms: u64::try_from(self.retention.as_millis()).unwrap_or(u64::MAX),
            transactions: self.retention_transactions,
        }
    }

    /// Where the log is: the data directory, or the store's URL without its password.
    #[must_use]
    pub fn log_location(&self) -> String {
        match &self.store {
            Some(database) => database.to_string(),
            None => self.data_dir.display().to_string(),
        }
    }

    pub(crate) fn log(&self) -> LogConfig {
        let mut log = LogConfig::new(&self.data_dir);
        log.cluster_id = self.cluster_id;
        log.segment_bytes = self.segment_bytes;
        log.election_timeout = self.election_timeout;
        log.fs = Arc::clone(&self.fs);
        log.snapshot_every = SnapshotEvery {
            entries: self.snapshot_entries,
            bytes: self.snapshot_bytes,
        };
        log
    }
}

fn prefixes(
    name: &'static str,
    given: &[String],
    read: impl FnOnce(&[String]) -> Result<Allowed, String>,
) -> Result<Allowed, Error> {
    if given.len() > limits::CALLBACK_PREFIXES {
        let reason = format!("at most {} are allowed", limits::CALLBACK_PREFIXES);
        return Err(setting(name, &format!("{} prefixes", given.len()), reason));
    }
    read(given).map_err(|why| setting(name, &given.join(" "), why))
}

pub(crate) fn setting(setting: &'static str, value: &dyn ToString, reason: String) -> Error {
    Error::Setting {
        setting,
        value: redact(&value.to_string()),
        reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(change: impl FnOnce(&mut ServerConfig)) -> String {
        let mut config = ServerConfig::new("/d");
        change(&mut config);
        config.check().expect_err("refused").to_string()
    }

    #[test]
    fn default_config_is_valid() {
        ServerConfig::new("/d").check().expect("valid");
        let mut open = ServerConfig::new("/d");
        open.listen.set_ip([0, 0, 0, 0].into());
        open.insecure = true;
        open.check().expect("insecure allows any address");
    }

    #[test]
    fn invalid_member_list_is_refused_with_a_reason() {
        for (name, members, why) in [
            ("a", "a b", "3 or 5"),
            ("a", "a b A:7701", "a is listed twice"),
            ("accede", "a b c", "one of the members: a, b, c"),
            ("a", "a http://b c", "is not a host name"),
            ("a:7700", "a:7700 b:7700 c:7700", "the client port"),
            ("open", "open b c", "accede tls create"),
        ] {
            let text = refused(|config| {
                config.name = name.to_owned();
                config.members = members.split(' ').map(str::to_owned).collect();
                config.peer_listen = (name == "open").then(|| ([0, 0, 0, 0], 7701).into());
            });
            assert!(text.contains(why), "{text}");
        }
    }

    #[test]
    fn error_for_an_invalid_registry_url_shows_no_part_of_its_password() {
        for url in [
            "etcd://h:2379/dtm?user=app&password=P@secret",
            "etcd://h:2379/dtm?password=P&secret&secret2&secret3",
            "etcd://app:secret?secret@h:2379",
            "etcd://app:12?secret@h:2379",
            "etcd://app:12/secret@h:2379",
        ] {
            let text = refused(|config| config.dtm_registry = vec![url.into()]);
            assert!(
                text.contains("dtm_registry") && !text.contains("secret"),
                "{text}"
            );
        }
    }

    #[test]
    fn error_names_the_invalid_setting() {
        let text = refused(|config| config.listen.set_ip([0, 0, 0, 0].into()));
        assert!(text.contains("0.0.0.0:7700") && text.contains("--insecure"));
        assert!(refused(|config| config.segment_bytes = 1).contains("segment_bytes"));
        assert!(refused(|config| config.snapshot_entries = 0).contains("snapshot_entries"));
        assert!(refused(|config| config.snapshot_bytes = 0).contains("snapshot_bytes"));
        let short = refused(|config| config.retention = Duration::from_millis(9_999));
        assert!(
            short.contains("retention") && short.contains("10s"),
            "{short}"
        );
        assert!(refused(|config| config.retention = Duration::MAX).contains("retention"));
        for count in [999, 1_048_577] {
            let text = refused(|config| config.retention_transactions = count);
            assert!(text.contains("retention_transactions"), "{text}");
        }
        assert!(refused(|config| config.archive_bytes = 1).contains("archive_bytes"));
        let same = refused(|config| config.archive = Some("/d/history".into()));
        assert!(
            same.contains("archive") && same.contains("data_dir"),
            "{same}"
        );
        let elsewhere = refused(|config| config.saga_callbacks_strict = vec!["http://h/".into()]);
        assert!(
            elsewhere.contains("saga_callbacks_strict cannot be http://h/"),
            "{elsewhere}"
        );
        let none = refused(|config| config.saga_callback_ca = Some("/nowhere/ca.pem".into()));
        assert!(
            none.contains("saga_callback_ca cannot be /nowhere/ca.pem"),
            "{none}"
        );
        assert!(refused(|config| config.name.clear()).contains("name"));
        assert!(refused(|config| config.name = "x".repeat(1000)).contains("name"));
    }
}
