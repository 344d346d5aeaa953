//! Maps Seata's names for branches, resources and rows to Accede's.

use sha2::{Digest as _, Sha256};

/// The prefix of all resource names of Seata's clients, so that their orders never go to another
/// agent.
pub const PREFIX: &str = "seata:";

const NUMBER_BITS: u32 = 11;
/// The mask that keeps a branch id positive, because Java's ids are signed.
const POSITIVE: u64 = i64::MAX.unsigned_abs();

/// Returns Seata's id for a branch. Applications use the id as a key without the XID, so ids differ
/// between transactions. The id of one of a transaction's first 2,047 branches recurs after 12 days
/// at the earliest.
#[must_use]
pub fn branch_id(xid: u64, number: u32) -> u64 {
    let base = match number >> NUMBER_BITS {
        0 => xid << NUMBER_BITS,
        _ => scattered(xid),
    };
    base.wrapping_add(number.into()) & POSITIVE
}

/// Returns a branch's number within its transaction, or `None` if the id belongs to another
/// transaction.
#[must_use]
pub fn branch_number(xid: u64, id: u64) -> Option<u32> {
    let from = |base: u64| {
        let number = u32::try_from(id.wrapping_sub(base) & POSITIVE).ok()?;
        (branch_id(xid, number) == id).then_some(number)
    };
    from(xid << NUMBER_BITS).or_else(|| from(scattered(xid)))
}

/// Returns the base for the ids of branches beyond the first 2,047. It is a hash, to keep those ids
/// away from the ids of neighboring XIDs.
fn scattered(xid: u64) -> u64 {
    let hash = Sha256::digest(xid.to_be_bytes());
    hash.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// The Accede resource for a Seata resource id: a database or a named action.
#[derive(Debug, PartialEq, Eq)]
pub struct Resource {
    /// The name, without user names and passwords.
    pub name: String,
    /// The database's id, which is a hash of its name. `None` for an action.
    pub database: Option<[u8; 16]>,
}

impl Resource {
    /// Maps a client's resource id to a resource. Applications share databases, but each has its
    /// own actions. A name longer than `most_bytes` is shortened and ends in a hash.
    #[must_use]
    pub fn of(application: &str, given: &str, most_bytes: usize) -> Self {
        let is_database = ["jdbc:", "://", "tcp(", "unix(", "@/", "password="]
            .iter()
            .any(|sign| given.contains(sign));
        let name = if is_database {
            format!("{PREFIX}{}", without_login(&without_password(given)))
        } else {
            format!("{PREFIX}{application}/{given}")
        };
        let hash = Sha256::digest(&name);
        Self {
            name: shortened(name, most_bytes),
            database: hash.first_chunk().copied().filter(|_| is_database),
        }
    }
}

/// Replaces the application's name in an action's resource name, as long as no application has
/// registered that action.
pub const ANY_APPLICATION: &str = "*";

/// Returns the application in the resource name `name`, if that name refers to the action `given`.
#[must_use]
pub fn provider<'a>(name: &'a str, given: &str) -> Option<&'a str> {
    let (application, action) = name.strip_prefix(PREFIX)?.split_once('/')?;
    (action == given && application != ANY_APPLICATION).then_some(application)
}

/// Shortens a name longer than `most_bytes`, ending it in a hash so that it stays unique.
#[must_use]
pub fn shortened(mut name: String, most_bytes: usize) -> String {
    if name.len() > most_bytes {
        let end = format!("~{}", hex::encode(&Sha256::digest(&name)[..8]));
        name.truncate(name.floor_char_boundary(most_bytes - end.len()));
        name += &end;
    }
    name
}

/// Removes the password from a URL like `…;password=secret;…`.
fn without_password(url: &str) -> String {
    let (mut kept, mut from) = (String::new(), 0);
    for (at, _) in url.to_ascii_lowercase().match_indices("password=") {
        if at >= from {
            kept += &url[from..at];
            from = url[at..]
                .find([';', '&', ')', '|', ' '])
                .map_or(url.len(), |length| at + length);
        }
    }
    kept + &url[from..]
}

/// Removes the login from a URL like `scheme://user:secret@host/…`, `user:secret@tcp(host)/…` or
/// `…:user/secret@host`.
fn without_login(url: &str) -> String {
    let after_login = |text: &str| text.rfind('@').map_or(0, |at| at + 1);
    match url.split_once("://").filter(|_| !url.contains("@tcp(")) {
        Some((scheme, rest)) => format!(
            "{scheme}://{}",
            &rest[after_login(rest.split('/').next().unwrap_or(rest))..]
        ),
        None => url[after_login(url)..].to_owned(),
    }
}

/// Parses the rows in `table:1,2;other:a_b`, each with its unqualified, unquoted table name. The
/// format has no escaping, so a key that contains a separator is locked as its separate pieces.
pub fn lock_keys(rows: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut last = "";
    rows.split(';')
        .filter(|part| !part.is_empty())
        .flat_map(move |part| {
            let mut keys = part;
            if let Some((table, rest)) = part.split_once(':') {
                (last, keys) = (
                    table
                        .rsplit('.')
                        .next()
                        .unwrap_or(table)
                        .trim_matches(['`', '"', '[', ']']),
                    rest,
                );
            }
            keys.split(',').map(move |key| (last, key))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Coordinators store these names, so they must never change.
    #[test]
    fn long_name_ends_in_its_hash() {
        assert_eq!(shortened("a".repeat(40), 20), "aaa~e33cdf9c7f7120b9");
    }

    #[test]
    fn resource_names_omit_passwords_and_stay_unique() {
        for (given, name) in [
            (
                "jdbc:postgresql://db:5432/a@b?currentSchema=x",
                "jdbc:postgresql://db:5432/a@b?currentSchema=x",
            ),
            ("jdbc:mysql://ann:s@cret@db/shop", "jdbc:mysql://db/shop"),
            ("ann:s@c://r/et@tcp(db:3306)/shop", "tcp(db:3306)/shop"),
            ("jdbc:oracle:thin:ann/secret@db:1521:x", "db:1521:x"),
            (
                "jdbc:sqlserver://db;Password=s@cret;databaseName=a",
                "jdbc:sqlserver://db;;databaseName=a",
            ),
            ("host=db password=secret dbname=a", "host=db  dbname=a"),
            ("stock:freeze", "app/stock:freeze"),
        ] {
            assert_eq!(
                Resource::of("app", given, 128).name,
                format!("seata:{name}")
            );
        }
        let [a, b] = ["a", "b"].map(|end| {
            Resource::of(
                "app",
                &format!("jdbc:mysql://{}/{end}", "ü".repeat(99)),
                128,
            )
        });
        assert!(a.name.len() <= 128 && a.name != b.name && a.database != b.database);
    }

    #[test]
    fn separator_in_a_lock_key_does_not_hide_other_rows() {
        let keys: Vec<_> = lock_keys("public.\"t\":a;b,c;`u`:12:30,;").collect();
        assert_eq!(
            keys,
            [
                ("t", "a"),
                ("t", "b"),
                ("t", "c"),
                ("u", "12:30"),
                ("u", "")
            ]
        );
    }

    #[test]
    fn a_branch_id_is_positive_and_belongs_to_its_transaction() {
        let xid = u64::MAX >> 1;
        for number in [1, 2_047, 2_048, 1_000_000] {
            let id = branch_id(xid, number);
            assert!(id.cast_signed() > 0);
            let found = [xid, xid - 1].map(|xid| branch_number(xid, id));
            assert_eq!(found, [Some(number), None]);
        }
        // Undo records store branch ids, so the mapping must not change.
        assert_eq!(branch_id(5, 3), 10_243);
    }
}
