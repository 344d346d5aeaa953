//! Finds other roles with privileges on Accede's tables, whether granted globally or on the
//! database, a table or a column.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::{AssertSqlSafe, MySqlPool, Row as _};

use crate::engine::{schema::OtherRole, tables::own_tables::all_names};

/// The query for grantee, privilege, database and table. An empty database or table means all.
fn grants() -> String {
    let of_tables = |view: &str| {
        format!(
            "SELECT GRANTEE, PRIVILEGE_TYPE, TABLE_SCHEMA, TABLE_NAME FROM information_schema.{view} \
             WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME IN ({})",
            all_names()
        )
    };
    [
        "SELECT GRANTEE, PRIVILEGE_TYPE, '', '' FROM information_schema.USER_PRIVILEGES".to_owned(),
        "SELECT GRANTEE, PRIVILEGE_TYPE, TABLE_SCHEMA, '' FROM information_schema.SCHEMA_PRIVILEGES \
         WHERE DATABASE() LIKE TABLE_SCHEMA"
            .to_owned(),
        of_tables("TABLE_PRIVILEGES"),
        of_tables("COLUMN_PRIVILEGES"),
    ]
    .join("; ")
}

pub(super) async fn others(pool: &MySqlPool) -> sqlx::Result<Vec<OtherRole>> {
    // Selecting from `mysql.user` deliberately fails for a user to whom `information_schema` would
    // show only its own grants.
    let own = sqlx::raw_sql("SELECT CURRENT_USER() FROM mysql.user LIMIT 1");
    let own: String = own.fetch_one(pool).await?.try_get_unchecked(0)?;
    let mut granted: BTreeMap<String, BTreeMap<String, BTreeSet<String>>> = BTreeMap::new();
    let mut administrators = BTreeSet::from([own]);
    for row in sqlx::raw_sql(AssertSqlSafe(grants()))
        .fetch_all(pool)
        .await?
    {
        let text = |column| row.try_get_unchecked::<String, _>(column);
        let (grantee, privilege) = (account(&text(0)?), text(1)?);
        let place = format!("{}.{}", quoted(&text(2)?), quoted(&text(3)?));
        match &*privilege {
            "SUPER" => drop(administrators.insert(grantee)),
            "SELECT" | "INSERT" | "UPDATE" | "DELETE" | "DROP" | "ALTER" | "TRIGGER" => {
                granted
                    .entry(grantee)
                    .or_default()
                    .entry(place)
                    .or_default()
                    .insert(privilege);
            }
            _ => {}
        }
    }
    // Leave out administrators, and MySQL's built-in `mysql.*` accounts, which cannot log in.
    granted
        .retain(|grantee, _| !administrators.contains(grantee) && !grantee.starts_with("mysql."));
    Ok(granted
        .iter()
        .map(|(grantee, places)| other_role(grantee, places))
        .collect())
}

fn other_role(grantee: &str, places: &BTreeMap<String, BTreeSet<String>>) -> OtherRole {
    // A MariaDB role has no host.
    let (role, from) = match grantee.rsplit_once('@').unwrap_or((grantee, "")) {
        ("PUBLIC", "") => ("PUBLIC", "PUBLIC".to_owned()),
        (role, "") => (role, quoted(role)),
        (user, host) => (
            grantee,
            format!("`{}`@{}", user.replace('`', "``"), quoted(host)),
        ),
    };
    let revoke = |(place, privileges): (&String, &BTreeSet<String>)| {
        let privileges = Vec::from_iter(privileges.iter().map(String::as_str)).join(", ");
        format!("REVOKE {privileges} ON {place} FROM {from};")
    };
    OtherRole {
        role: role.to_owned(),
        reads: places.values().flatten().any(|one| one == "SELECT"),
        writes: places.values().flatten().any(|one| one != "SELECT"),
        members: Vec::new(),
        statements: places.iter().map(revoke).collect(),
    }
}

/// Converts `'user'@'host'` to the format of `CURRENT_USER()`.
fn account(grantee: &str) -> String {
    let inner = grantee
        .strip_prefix('\'')
        .and_then(|rest| rest.strip_suffix('\''));
    let inner = inner.unwrap_or(grantee);
    let (user, host) = inner.rsplit_once("'@'").unwrap_or((inner, ""));
    format!("{user}@{host}")
}

fn quoted(name: &str) -> String {
    match name {
        "" => "*".to_owned(),
        name => format!("`{}`", name.replace('`', "``")),
    }
}
