//! Writes the gateway's routes file and reads its metrics.

use std::{fs, path::PathBuf, process::Command};

use anyhow::Result;
use sha2::{Digest as _, Sha256};

use crate::{front, plan::Plan, shop::Part};

/// The bearer token of the demo's customers.
pub(crate) const TOKEN: &str = "demo-token";

pub(crate) struct Gateway {
    file: PathBuf,
    inside: String,
}

impl Gateway {
    pub(crate) fn of(plan: &Plan) -> Self {
        Self {
            file: plan.home.join("routes.toml"),
            inside: format!("127.0.0.1:{}", plan.extra_port),
        }
    }

    /// Writes the example routes file with the demo's token, and with `from` replaced by `to`.
    pub(crate) fn write_routes(&self, from: &str, to: &str) -> Result<()> {
        let text = include_str!("../../gateway/routes.toml")
            .replace(&"0".repeat(64), &hex::encode(Sha256::digest(TOKEN)));
        // Write and rename, so that the gateway never reads a partial file.
        let new = self.file.with_extension("new");
        fs::write(&new, text.replace("20s", "8s").replace(from, to))?;
        Ok(fs::rename(new, &self.file)?)
    }

    pub(crate) fn command(&self, plan: &Plan) -> Result<Command> {
        self.write_routes("", "")?;
        let mut command = Command::new(plan.programs.join("shop-gateway"));
        command.args([
            "--listen",
            &plan.listen(Part::Gateway),
            "--inside",
            &self.inside,
        ]);
        command
            .args(["--coordinator", &plan.url(Part::Coordinator), "--routes"])
            .arg(&self.file);
        Ok(command)
    }

    pub(crate) async fn metrics(&self) -> Result<String> {
        let answer = front::http()
            .build()?
            .get(format!("http://{}/metrics", self.inside))
            .send()
            .await?;
        Ok(answer.error_for_status()?.text().await?)
    }
}
