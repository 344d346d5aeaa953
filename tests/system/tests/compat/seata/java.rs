//! Runs the Java service in `tests/system/seata`.

use std::{fs, path::Path};

use anyhow::Result;

use crate::{
    fixture::Fixture,
    program::{self, Program, jdbc},
};

pub(super) const TABLES: &str = "CREATE TABLE stock (id int PRIMARY KEY, n int); INSERT INTO stock VALUES (1, 0), (2, 0);
    CREATE TABLE note (what varchar(99));
    CREATE TABLE undo_log (id serial, branch_id bigint, xid varchar(128), context varchar(128), rollback_info BLOB,
        log_status int, log_created timestamp NULL, log_modified timestamp NULL, UNIQUE (xid, branch_id))";

/// Starts the service. `databases` has the URLs of the AT database and the XA database.
pub(super) async fn start(
    version: &str,
    fixture: &Fixture,
    databases: &[String; 2],
) -> Result<Program> {
    start_with(version, fixture, databases, &[]).await
}

/// Like [`start`], with environment variables. `SERVERS` replaces the address of the daemon, and
/// `REGISTRY` makes the client look it up.
pub(super) async fn start_with(
    version: &str,
    fixture: &Fixture,
    databases: &[String; 2],
    variables: &[(&str, &str)],
) -> Result<Program> {
    let built = program::build("seata", version).await?;
    let home = tempfile::tempdir_in(&fixture.folder)?.keep();
    let variable = |wanted| variables.iter().find(|(name, _)| *name == wanted);
    let servers = variable("SERVERS").map_or(&*fixture.seata, |(_, list)| list);
    let main = set_up(&home, version, servers)?;
    if let Some((_, registry)) = variable("REGISTRY") {
        let config = "config { type = file, file.name = file.conf }";
        fs::write(
            home.join("registry.conf"),
            format!("registry {{ {registry} }}\n{config}"),
        )?;
        fs::write(home.join("file.conf"), "service.vgroupMapping.shop = east")?;
    }
    let mut java = program::java(&built, main);
    Program::start(
        java.args(databases.iter().map(|url| jdbc(url)))
            .envs(variables.iter().copied())
            .current_dir(home),
    )
    .await
}

/// Writes the configuration that docs/guides/from-seata.md describes. Returns the main class.
fn set_up(home: &Path, version: &str, seata: &str) -> Result<&'static str> {
    if version.ends_with("starter") {
        let lines = format!(
            "seata.registry.type=file\nseata.service.vgroup-mapping.shop=default\nseata.service.grouplist.default={seata}"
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
        format!("service {{ vgroupMapping.shop = default, default.grouplist = {seata:?} }}"),
    )?;
    Ok(match version.split_once('-') {
        Some((_, "dubbo")) => "Dubbo",
        Some((_, "saga")) => "Machine",
        _ => "Service",
    })
}
