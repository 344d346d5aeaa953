//! Lists the objects of a database through which a statement can write.

use std::collections::HashMap;

use sqlx::MySqlConnection;

use super::{query, required};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mariadb) enum ObjectKind {
    Table,
    View,
    /// Listed under the name of its table.
    Trigger,
    Routine,
}

#[derive(Debug)]
pub(in crate::mariadb) struct Object {
    pub(in crate::mariadb) kind: ObjectKind,
    /// A table's name, or else the object's SQL. Empty if the user is not allowed to see that.
    pub(in crate::mariadb) text: String,
}

/// The objects by their lowercase names.
pub(in crate::mariadb) type Objects = HashMap<String, Vec<Object>>;

const QUERIES: [(ObjectKind, &str); 4] = [
    (
        ObjectKind::Table,
        "SELECT TABLE_NAME, TABLE_NAME FROM information_schema.TABLES
         WHERE TABLE_SCHEMA = DATABASE() AND TABLE_TYPE <> 'VIEW'",
    ),
    (
        ObjectKind::View,
        "SELECT TABLE_NAME, VIEW_DEFINITION FROM information_schema.VIEWS
         WHERE TABLE_SCHEMA = DATABASE()",
    ),
    (
        ObjectKind::Trigger,
        "SELECT EVENT_OBJECT_TABLE, ACTION_STATEMENT FROM information_schema.TRIGGERS
         WHERE EVENT_OBJECT_SCHEMA = DATABASE()",
    ),
    (
        ObjectKind::Routine,
        "SELECT ROUTINE_NAME, ROUTINE_DEFINITION FROM information_schema.ROUTINES
         WHERE ROUTINE_SCHEMA = DATABASE()",
    ),
];

pub(in crate::mariadb) async fn read(
    connection: &mut MySqlConnection,
) -> Result<Objects, sqlx::Error> {
    let mut objects = Objects::new();
    for (kind, sql) in QUERIES {
        for row in query(sql).fetch_all(connection).await? {
            let (name, text) = (required(&row, 0)?.to_lowercase(), required(&row, 1)?);
            objects.entry(name).or_default().push(Object { kind, text });
        }
    }
    Ok(objects)
}
