//! Builds the services in Java, and gives the commands for them and for Seata's server.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use accede_test_servers::free_port;
use anyhow::{Context as _, ensure};
use reqwest::Url;

use super::way::Way;
use crate::report::progress;

/// The directory with the classes and libraries.
pub(super) struct Java(PathBuf);

impl Java {
    /// Builds the Java services next to this program, if a selected variant needs them.
    pub(super) fn build_for(ways: &[Way]) -> anyhow::Result<Option<Self>> {
        if !ways.iter().any(|way| way.is_java()) {
            return Ok(None);
        }
        progress("building the services in Java");
        let folder = std::env::current_exe()?.with_file_name("orders-in-java");
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/orders/build");
        let built = Command::new(script).arg(&folder).status().context(script)?;
        ensure!(
            built.success(),
            "cannot build the services in Java; install a JDK and Maven, or choose ways in Rust with --way"
        );
        Ok(Some(Self(folder)))
    }

    /// The command that starts any of the Java services, including the front end, without its
    /// arguments.
    pub(super) fn services(&self) -> Vec<String> {
        let classes = format!("{0}:{0}/jars/*", self.0.display());
        let argv = [
            "java",
            "-Xmx2g",
            "-Dsun.net.httpserver.nodelay=true",
            "-Dsun.net.httpserver.maxIdleConnections=2000",
            "-Dsun.net.httpserver.idleInterval=3600",
            "-Dsun.net.http.retryPost=false",
            "-Dhttp.maxConnections=1000",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            "-cp",
            &classes,
            "Orders",
        ];
        argv.map(str::to_owned).into()
    }

    /// Returns the command for Seata's server. The store's settings are those of Seata's example
    /// configuration.
    pub(super) fn seata_server(&self, home: &Path, port: u16, store: &Url) -> Vec<String> {
        let settings = [
            format!("log.home={}", home.display()),
            "logging.level.root=warn".to_owned(),
            format!("server.port={}", free_port()),
            format!("server.servicePort={port}"),
            format!("seata.server.service-port={port}"),
            "seata.store.mode=db".to_owned(),
            "seata.store.db.datasource=druid".to_owned(),
            "seata.store.db.db-type=postgresql".to_owned(),
            "seata.store.db.driver-class-name=org.postgresql.Driver".to_owned(),
            format!("seata.store.db.url={}", jdbc(store)),
            format!("seata.store.db.user={}", store.username()),
            "seata.store.db.password=unused".to_owned(),
            "seata.store.db.min-conn=10".to_owned(),
            "seata.store.db.max-conn=100".to_owned(),
            "seata.store.db.query-limit=1000".to_owned(),
        ];
        let mut argv = vec!["java".to_owned(), "-Xmx2g".to_owned()];
        argv.extend(settings.map(|setting| format!("-D{setting}")));
        let libraries = format!("{}/server/jars/*", self.0.display());
        argv.extend(["-cp", &libraries, "io.seata.server.ServerApplication"].map(str::to_owned));
        argv
    }
}

pub(super) fn jdbc(url: &Url) -> String {
    let (host, port) = (
        url.host_str().unwrap_or_default(),
        url.port().unwrap_or(5432),
    );
    let (user, password) = (url.username(), url.password().unwrap_or_default());
    format!(
        "jdbc:postgresql://{host}:{port}{}?user={user}&password={password}",
        url.path()
    )
}
