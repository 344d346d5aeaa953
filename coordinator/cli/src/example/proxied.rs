//! The starter projects whose services reach PostgreSQL through Accede's proxy.

use std::path::Path;

use super::{
    Project,
    source::{Source, escaped, percent_encoded, shell_word},
};
use crate::failure::Failure;

/// The names and contents of files in a directory below `examples/` of this package.
macro_rules! embedded {
    ($folder:literal: $($name:literal),+) => {
        &[$(($name, include_str!(concat!("../../examples/", $folder, "/", $name)))),+]
    };
}

type Files = &'static [(&'static str, &'static str)];

const TABLES: Files = embedded!(".": "wallet.sql", "booking.sql");
/// The placeholder for the location of Accede's package in a manifest.
const PLACEHOLDER: &str = "{{accede}}";
/// Where a project keeps its own clone of the repository, if it needs one.
const OWN_CLONE: &str = "accede-source";
/// The command that runs the coordinator and the proxy for the example.
const DEV: &str = "accede dev --database postgres://postgres@127.0.0.1:5432/wallet \
                   --database postgres://postgres@127.0.0.1:5432/booking";

/// The language-specific parts of a starter project.
#[derive(Debug)]
pub(super) struct Starter {
    files: Files,
    /// The location of Accede's package, which replaces [`PLACEHOLDER`].
    package: String,
    /// The content of `.gitignore`.
    ignored: String,
    /// The commands that install and build. They are repeated at each start.
    install: Vec<String>,
    /// The commands that run the two services. Each must end on SIGTERM, which `go run` does not pass on.
    start: [&'static str; 2],
}

pub(super) fn python(source: &Source<'_>) -> Result<Starter, Failure> {
    const PACKAGE: &str = "clients/python";
    Ok(Starter {
        files: embedded!("python": "requirements.txt", "wallet.py", "booking.py"),
        package: match source {
            Source::Clone(clone) => format!("file://{}", percent_encoded(&clone.path_of(PACKAGE)?)),
            Source::Url(url) => {
                // Older versions of pip refuse a Git URL without a host.
                let url = url.replace("file:///", "file://localhost/");
                format!("git+{}#subdirectory={PACKAGE}", url.replace(' ', "%20"))
            }
        },
        ignored: "/.venv\n__pycache__\n".to_owned(),
        install: vec![
            "[ -x .venv/bin/pip ] || python3 -m venv .venv".to_owned(),
            ".venv/bin/pip install --quiet -r requirements.txt".to_owned(),
        ],
        start: [".venv/bin/python wallet.py", ".venv/bin/python booking.py"],
    })
}

pub(super) fn node(source: &Source<'_>) -> Result<Starter, Failure> {
    let (path, mut install) = on_disk(source, "clients/node")?;
    install.push("npm install --no-progress".to_owned());
    Ok(Starter {
        files: embedded!("node": "package.json", "wallet.js", "booking.js"),
        package: format!("file:{}", escaped(&path)),
        ignored: format!("/{OWN_CLONE}\n/node_modules\n"),
        install,
        start: ["node wallet.js", "node booking.js"],
    })
}

pub(super) fn go(source: &Source<'_>) -> Result<Starter, Failure> {
    let (path, mut install) = on_disk(source, "clients/go")?;
    install.push("go build -o bin/ ./wallet ./booking".to_owned());
    Ok(Starter {
        files: embedded!("go": "go.mod", "go.sum", "wallet/main.go", "booking/main.go"),
        // In go.mod, a relative path without a leading dot would be read as a module name.
        package: escaped(&Path::new(".").join(path).to_string_lossy()),
        ignored: format!("/{OWN_CLONE}\n/bin\n"),
        install,
        start: ["bin/wallet", "bin/booking"],
    })
}

pub(super) fn java(source: &Source<'_>) -> Result<Starter, Failure> {
    let (path, mut install) = on_disk(source, "clients/java")?;
    let path = shell_word(&path);
    install.extend([
        format!("mvn -q -f {path} install"),
        "mvn -q package".to_owned(),
    ]);
    Ok(Starter {
        files: embedded!("java": "pom.xml", "src/main/java/Wallet.java", "src/main/java/Booking.java",
            "src/main/java/Database.java", "src/main/resources/simplelogger.properties"),
        // The path appears in an XML comment, which must not contain two consecutive hyphens. Empty
        // shell quotes separate them.
        package: path.replace("--", "-''-").replace("--", "-''-"),
        ignored: format!("/{OWN_CLONE}\n/target\n"),
        install,
        start: [
            "java -cp 'target/classes:target/lib/*' Wallet",
            "java -cp 'target/classes:target/lib/*' Booking",
        ],
    })
}

/// Returns the local path of a package, and the commands that put it there. npm, Go and Maven
/// cannot install from a subdirectory of an arbitrary Git repository, so they need a clone.
fn on_disk(source: &Source<'_>, package: &str) -> Result<(String, Vec<String>), Failure> {
    Ok(match source {
        Source::Clone(clone) => (clone.path_of(package)?, Vec::new()),
        Source::Url(url) => (
            format!("{OWN_CLONE}/{package}"),
            vec![format!(
                "[ -d {OWN_CLONE} ] || git clone --depth 1 {} {OWN_CLONE}",
                shell_word(url)
            )],
        ),
    })
}

impl Starter {
    pub(super) fn project(self, folder: &Path) -> Project {
        let files = self.files.iter().chain(TABLES);
        let files = files.map(|(name, text)| (*name, text.replace(PLACEHOLDER, &self.package)));
        let generated = [("run", self.script()), (".gitignore", self.ignored)];
        let next_steps = format!(
            "Start the coordinator and the proxy. If PostgreSQL asks for a password, set PGPASSWORD in both terminals:
  {DEV}

In a second terminal, install the dependencies and start the services:
  cd {folder}
  ./run &",
            folder = shell_word(&folder.to_string_lossy()),
        );
        Project {
            files: files.chain(generated).collect(),
            next_steps,
        }
    }

    /// Returns the shell script that runs the project.
    fn script(&self) -> String {
        let [wallet, booking] = self.start;
        let install = self.install.join("\n");
        format!(
            r#"#!/bin/sh
# Creates the tables, installs the dependencies, and runs both services until it is stopped.
set -eu
cd "$(dirname "$0")"
# A background job that reads from the terminal would be suspended.
exec </dev/null

proxy=postgres://postgres@127.0.0.1:6543
# This marks a connection's writes as belonging to no global transaction.
local='options=-c%20accede.xid%3Dlocal'
for db in wallet booking; do
    psql --no-psqlrc --no-password --quiet --set ON_ERROR_STOP=1 --file "$db.sql" "$proxy/$db?$local" || {{
        echo 'error: cannot create the tables. That needs psql, PGPASSWORD if there is a password, and this running:' >&2
        echo '  {DEV}' >&2
        exit 1
    }}
done

{install}

DATABASE_URL="$proxy/wallet" {wallet} &
wallet=$!
DATABASE_URL="$proxy/booking" {booking} &
booking=$!
trap 'kill "$wallet" "$booking" 2>/dev/null || true' EXIT
trap exit HUP INT TERM
wait "$wallet"
wait "$booking"
"#
        )
    }
}
