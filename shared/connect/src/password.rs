//! Finds the password for a URL.

use std::path::{Path, PathBuf};

use crate::{
    Kind,
    certificate::read_text,
    url::{Options, Target},
};

/// Where a password comes from.
#[derive(Clone)]
pub(crate) enum Password {
    Fixed(Option<String>),
    /// A file that contains nothing else.
    File(PathBuf),
    /// A file in the format of `.pgpass`, which the URL names and so must exist.
    Passfile(PathBuf),
    /// The files in that format that libpq would look for.
    DefaultPassfiles(Vec<PathBuf>),
}

impl Password {
    pub(crate) fn of(
        kind: Kind,
        in_login: Option<String>,
        options: &Options,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let given = options.password.clone().or(in_login);
        Ok(match (given, &options.password_file, &options.passfile) {
            (Some(_), Some(_), _) => {
                return Err("it has both a password and password_file; remove one".to_owned());
            }
            (Some(given), ..) => Self::Fixed(Some(given)),
            (_, Some(file), _) => Self::File(file.into()),
            (.., Some(file)) => Self::Passfile(file.into()),
            _ if kind == Kind::MySql => Self::Fixed(None),
            _ if environment("PGPASSWORD").is_some() => Self::Fixed(environment("PGPASSWORD")),
            _ => {
                let named = environment("PGPASSFILE").map(PathBuf::from);
                let at_home = environment("HOME").map(|home| Path::new(&home).join(".pgpass"));
                let at_home = at_home.filter(|file| file.exists());
                match Vec::from_iter(named.into_iter().chain(at_home)) {
                    files if files.is_empty() => Self::Fixed(None),
                    files => Self::DefaultPassfiles(files),
                }
            }
        })
    }

    pub(crate) fn read(&self, target: &Target) -> Result<Option<String>, String> {
        match self {
            Self::Fixed(password) => Ok(password.clone()),
            Self::File(file) => {
                match read_text("password_file", file)?.trim_matches(['\r', '\n']) {
                    "" => Err(format!("password_file {} is empty", file.display())),
                    password => Ok(Some(password.to_owned())),
                }
            }
            Self::Passfile(file) => Ok(look_up(&read_text("passfile", file)?, target)),
            Self::DefaultPassfiles(files) => Ok(files
                .iter()
                .find_map(|file| look_up(&read_text("passfile", file).ok()?, target))),
        }
    }
}

/// Returns the password of the first `host:port:database:user:password` line that matches.
fn look_up(passfile: &str, target: &Target) -> Option<String> {
    let socket = target.socket.as_deref().and_then(Path::to_str);
    let hosts = match socket {
        Some(directory) => vec![directory, "localhost"],
        None => vec![target.host.trim_matches(['[', ']'])],
    };
    let matches = |field: &str, value: &str| field == "*" || field == value;
    passfile.lines().find_map(|line| {
        let [host, port, database, user, password] = fields(line)?;
        let is_match = hosts.iter().any(|name| matches(&host, name))
            && matches(&port, &target.port.to_string())
            && matches(&database, target.database_or_user())
            && matches(&user, &target.user);
        is_match.then_some(password)
    })
}

/// Splits a line at its first four colons that no backslash escapes.
fn fields(line: &str) -> Option<[String; 5]> {
    let (mut fields, mut index) = (<[String; 5]>::default(), 0);
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => fields[index].push(characters.next().unwrap_or('\\')),
            ':' if index < 4 => index += 1,
            other => fields[index].push(other),
        }
    }
    (index == 4).then_some(fields)
}
