//! A process of the service in `tests/seata`.

use std::{fs, path::Path};

use anyhow::Result;

use crate::{
    ground::Ground,
    program::{self, Program, jdbc},
};

/// `databases`: the URLs of that for AT and that for XA.
pub(super) async fn start(
    version: &str,
    ground: &Ground,
    databases: &[String; 2],
) -> Result<Program> {
    let built = program::build("seata", version).await?;
    let home = tempfile::tempdir_in(&ground.folder)?.keep();
    let mut java = program::java(&built, set_up(&home, version, &ground.door)?);
    Program::start(
        java.args(databases.iter().map(|url| jdbc(url)))
            .current_dir(home),
    )
    .await
}

/// Writes what docs/from-seata.md tells users to write. Returns the main class.
fn set_up(home: &Path, version: &str, door: &str) -> Result<&'static str> {
    if version.ends_with("starter") {
        let lines = format!(
            "seata.registry.type=file\nseata.service.vgroup-mapping.shop=default\nseata.service.grouplist.default={door}"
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
        format!("service {{ vgroupMapping.shop = default, default.grouplist = {door:?} }}"),
    )?;
    Ok("Service")
}
