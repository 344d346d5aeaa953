//! The starter projects whose services reach PostgreSQL through `accede proxy`.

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
/// The PostgreSQL server to which the example's proxies connect.
const SERVER: &str = "postgres://postgres@127.0.0.1:5432";

/// The language-specific parts of a starter project.
#[derive(Debug)]
pub(super) struct Starter {
    files: Files,
    /// The location of Accede's package, which replaces [`PLACEHOLDER`].
    package: String,
    /// The content of `.gitignore`.
    ignored: String,
    install: Vec<String>,
    /// The commands that run the two services.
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
            "python3 -m venv .venv".to_owned(),
            ".venv/bin/pip install -r requirements.txt".to_owned(),
        ],
        start: [".venv/bin/python wallet.py", ".venv/bin/python booking.py"],
    })
}

pub(super) fn node(source: &Source<'_>) -> Result<Starter, Failure> {
    let (path, mut install) = on_disk(source, "clients/node")?;
    install.push("npm install".to_owned());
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
    install.push("go build ./wallet ./booking".to_owned());
    Ok(Starter {
        files: embedded!("go": "go.mod", "go.sum", "wallet/main.go", "booking/main.go"),
        // In go.mod, a relative path without a leading dot would be read as a module name.
        package: escaped(&Path::new(".").join(path).to_string_lossy()),
        ignored: format!("/{OWN_CLONE}\n"),
        install,
        start: ["go run ./wallet", "go run ./booking"],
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
            "src/main/java/Database.java"),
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
                "git clone --depth 1 {} {OWN_CLONE}",
                shell_word(url)
            )],
        ),
    })
}

impl Starter {
    pub(super) fn project(self, folder: &Path) -> Project {
        let files = self.files.iter().chain(TABLES);
        let files = files.map(|(name, text)| (*name, text.replace(PLACEHOLDER, &self.package)));
        let [wallet, booking] = self.start;
        let next_steps = format!(
            "Install their dependencies:
  cd {folder}
  {install}

Give each a PostgreSQL database. If the server asks for a password, set PGPASSWORD in each terminal:
  server={SERVER}
  for db in wallet booking; do psql $server -c \"CREATE DATABASE $db\" && psql $server/$db -f $db.sql; done
  for db in wallet booking; do accede schema create $server/$db && accede schema capture $server/$db; done

Then run each of these in its own terminal, in that directory:
  accede dev
  accede proxy {SERVER}/wallet --listen 127.0.0.1:6543
  accede proxy {SERVER}/booking --listen 127.0.0.1:6544
  {wallet}
  {booking}",
            folder = shell_word(&folder.to_string_lossy()),
            install = self.install.join("\n  "),
        );
        Project {
            files: files.chain([(".gitignore", self.ignored)]).collect(),
            next_steps,
        }
    }
}
