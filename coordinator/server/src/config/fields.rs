//! Maps the key of each setting to its field.

use std::str::FromStr as _;

use accede_log::{ClusterId, rows::AfterFailover};
use tracing_subscriber::EnvFilter;

use super::{DEFAULT_LOG_FILTER, LogFormat, Settings, value};
use crate::{ServerConfig, limits};

impl Settings {
    pub(super) fn assign(&mut self, key: &str, value: &str) -> Result<(), String> {
        let number = || value.parse::<u64>().map_err(|e| e.to_string());
        let duration = || accede_explain::text::parse_duration(value);
        let items = || value.split_whitespace().map(str::to_owned).collect();
        let given = Some(value).filter(|value| !value.is_empty());
        let address = |text: &str| text.parse().map_err(|_| "is not an IP address and port");
        let server = &mut self.server;
        match key {
            "listen" => server.listen = address(value)?,
            "peer_listen" => {
                server.is_isolated = value.eq_ignore_ascii_case("off");
                let given = given.filter(|_| !server.is_isolated);
                server.peer_listen = given.map(address).transpose()?;
            }
            "dtm_listen" => server.dtm_listen = given.map(address).transpose()?,
            "dtm_grpc_listen" => server.dtm_grpc_listen = given.map(address).transpose()?,
            "seata_listen" => server.seata_listen = given.map(address).transpose()?,
            "seata_registry" => server.seata_registry = items(),
            "seata_plain_xids" => server.seata_plain_xids = automatic(value)?,
            "seata_xa_strict" => server.seata_xa_strict = value == "true",
            "dtm_registry" => server.dtm_registry = items(),
            "dtm_services" => server.dtm_services = items(),
            "dtm_request_timeout" => server.dtm.request_timeout = duration()?,
            "dtm_timeout_to_fail" => server.dtm.timeout_to_fail = duration()?,
            "dtm_retry_interval" => server.dtm.retry_interval = duration()?,
            "max_branches" => server.max_branches = number()? as u32,
            "wait_first" => server.wait_first = value == "true",
            "members" => {
                let names = value.split([' ', ',']).filter(|name| !name.is_empty());
                server.members = names.map(str::to_owned).collect();
            }
            "advertise" => server.advertise = given.map(Into::into),
            "election_timeout" => server.election_timeout = duration()?,
            "tls_certificate" => server.tls_certificate = given.map(Into::into),
            "tls_key" => server.tls_key = given.map(Into::into),
            "tls_ca" => server.tls_ca = given.map(Into::into),
            "clients_file" => server.clients_file = given.map(Into::into),
            "insecure" => server.insecure = value == "true",
            "insecure_compat_ports" => server.insecure_compat_ports = value == "true",
            "data_dir" if value.is_empty() => return Err("is empty".to_owned()),
            "data_dir" => server.data_dir = value.into(),
            "store" => {
                let store = given.map(str::parse).transpose();
                server.store = store.map_err(|why| format!("cannot be used ({why})"))?;
            }
            "store_failover" => {
                server.store_failover = match value {
                    "wait" => AfterFailover::Wait,
                    "continue" => AfterFailover::Continue,
                    "continue-unchecked" => AfterFailover::ContinueUnchecked,
                    _ => return Err("is not recognized".to_owned()),
                }
            }
            "name" => server.name = value.to_owned(),
            "cluster_id" if value.is_empty() => server.cluster_id = None,
            "cluster_id" => {
                let id =
                    ClusterId::from_str(value).map_err(|_| "is not a cluster id".to_owned())?;
                server.cluster_id = Some(id);
            }
            "segment_bytes" => server.segment_bytes = number()?,
            "snapshot_entries" => server.snapshot_entries = number()?,
            "snapshot_bytes" => server.snapshot_bytes = number()?,
            "retention" => server.retention = duration()?,
            "retention_transactions" => server.retention_transactions = number()?,
            "archive" => server.archive = given.map(Into::into),
            "archive_bytes" => server.archive_bytes = number()?,
            "saga_callbacks" => server.saga_callbacks = items(),
            "saga_callbacks_strict" => server.saga_callbacks_strict = items(),
            "saga_callback_ca" => server.saga_callback_ca = given.map(Into::into),
            "callback_credentials" => server.callback_credentials = given.map(Into::into),
            "console" => server.console = automatic(value)?,
            "trace_endpoint" => server.trace_endpoint = given.map(Into::into),
            "trace_url" => server.trace_url = given.map(value::without_login),
            "worker_threads" => self.worker_threads = number()? as usize,
            "log_format" => {
                self.log_format = match value {
                    "text" => LogFormat::Text,
                    "json" => LogFormat::Json,
                    _ => return Err("is not a log format".to_owned()),
                }
            }
            "log_filter" => {
                EnvFilter::try_new(value).map_err(|error| format!("cannot be parsed ({error})"))?;
                value.clone_into(&mut self.log_filter);
            }
            other => {
                return Err(format!(
                    "belongs to the setting {other}, which has no effect"
                ));
            }
        }
        Ok(())
    }
}

/// Parses `on`, `off` or `auto`, which becomes `None`.
fn automatic(value: &str) -> Result<Option<bool>, String> {
    match value {
        "auto" => Ok(None),
        "on" => Ok(Some(true)),
        "off" => Ok(Some(false)),
        _ => Err("is not recognized".to_owned()),
    }
}

pub(super) fn default_of(key: &str, server: &ServerConfig) -> String {
    match key {
        "listen" => server.listen.to_string(),
        "insecure" => server.insecure.to_string(),
        "insecure_compat_ports" => server.insecure_compat_ports.to_string(),
        "data_dir" => server.data_dir.display().to_string(),
        "name" => server.name.clone(),
        "segment_bytes" => server.segment_bytes.to_string(),
        "snapshot_entries" => server.snapshot_entries.to_string(),
        "snapshot_bytes" => server.snapshot_bytes.to_string(),
        "election_timeout" => value::show_duration(server.election_timeout),
        "retention" => value::show_duration(server.retention),
        "retention_transactions" => server.retention_transactions.to_string(),
        "archive_bytes" => server.archive_bytes.to_string(),
        "worker_threads" => limits::WORKER_THREADS.to_string(),
        "max_branches" => server.max_branches.to_string(),
        "wait_first" => server.wait_first.to_string(),
        "seata_xa_strict" => server.seata_xa_strict.to_string(),
        "dtm_request_timeout" => value::show_duration(server.dtm.request_timeout),
        "dtm_timeout_to_fail" => value::show_duration(server.dtm.timeout_to_fail),
        "dtm_retry_interval" => value::show_duration(server.dtm.retry_interval),
        "console" | "seata_plain_xids" => "auto".to_owned(),
        "store_failover" => "wait".to_owned(),
        "log_format" => "text".to_owned(),
        "log_filter" => DEFAULT_LOG_FILTER.to_owned(),
        _ => String::new(),
    }
}
