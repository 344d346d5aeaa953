//! Reads a table's incoming and outgoing foreign keys.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use sqlx::{MySqlConnection, Row as _};

use super::{PRIMARY, query, required, text};
use crate::at::{
    mysql::{quote, quote_qualified},
    statement::TableName,
    table::{Column, IncomingKey, ReferentialAction, is_same_column},
};

/// A foreign key's schema, table and name.
type KeyName = (String, String, String);

/// The foreign keys that reference the tables of one schema.
#[derive(Debug)]
pub(in crate::mariadb) struct References {
    schema: String,
    keys: BTreeMap<KeyName, Reference>,
    /// Table names are case-insensitive, because `lower_case_table_names` is set.
    ignores_case: bool,
}

#[derive(Debug)]
struct Reference {
    /// The referenced table.
    parent: String,
    /// Pairs of referencing and referenced columns, spelled as in the foreign key.
    columns: Vec<(Arc<str>, Arc<str>)>,
    /// The foreign key's ON DELETE and ON UPDATE rules; `None` if the key has since been dropped,
    /// or is hidden from this user.
    rule: Option<Rule>,
}

/// A foreign key's row in `REFERENTIAL_CONSTRAINTS`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    parent: String,
    on_delete: ReferentialAction,
    on_update: ReferentialAction,
    /// The referenced index, unless it is the primary key.
    index: Option<Arc<str>>,
}

impl References {
    /// Reads all foreign keys that reference `schema`.
    pub(in crate::mariadb) async fn read(
        connection: &mut MySqlConnection,
        schema: &str,
    ) -> Result<Self, sqlx::Error> {
        // Keys and rules come from two queries. A key that is dropped in between looks like one
        // whose rule is hidden from this user, but only the hidden one is found again.
        let mut suspects = BTreeSet::new();
        loop {
            let found = Self::scan(connection, schema).await?;
            if found.without_rule().all(|key| suspects.contains(key)) {
                return Ok(found);
            }
            suspects = found.without_rule().cloned().collect();
        }
    }

    /// `information_schema` cannot look keys up by the referenced table, so it opens every table.
    /// The system schemas are excluded: with their many views they take by far the longest, and
    /// they reference no application table. A join would open everything again for each row.
    async fn scan(connection: &mut MySqlConnection, schema: &str) -> Result<Self, sqlx::Error> {
        let rows = query(
            "SELECT TABLE_SCHEMA, TABLE_NAME, CONSTRAINT_NAME, COLUMN_NAME, REFERENCED_COLUMN_NAME,
                    REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME,
                    CAST(@@lower_case_table_names AS SIGNED)
             FROM information_schema.KEY_COLUMN_USAGE
             WHERE REFERENCED_TABLE_SCHEMA = ?
               AND TABLE_SCHEMA NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')
             ORDER BY ORDINAL_POSITION",
        );
        let passes = rows.bind(schema).fetch_passes(connection).await?;
        let mut found = Self {
            schema: schema.to_owned(),
            keys: BTreeMap::new(),
            ignores_case: false,
        };
        let mut rules: BTreeMap<String, BTreeMap<KeyName, Rule>> = BTreeMap::new();
        for rows in &passes {
            let mut keys: BTreeMap<KeyName, Reference> = BTreeMap::new();
            for row in rows {
                found.ignores_case = row.try_get::<i64, _>(7)? != 0;
                if !found.is_same(&required(row, 5)?, schema) {
                    continue;
                }
                let name: KeyName = (required(row, 0)?, required(row, 1)?, required(row, 2)?);
                let rules = match rules.entry(name.0.clone()) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        new.insert(read_rules(connection, &name.0, schema).await?)
                    }
                };
                let new = Reference {
                    parent: required(row, 6)?,
                    columns: Vec::new(),
                    rule: rules.get(&name).cloned(),
                };
                let columns = (required(row, 3)?.into(), required(row, 4)?.into());
                keys.entry(name).or_insert(new).columns.push(columns);
            }
            found.keys.append(&mut keys);
        }
        Ok(found)
    }

    /// The keys whose actions the catalog did not show.
    pub(in crate::mariadb) fn without_rule(&self) -> impl Iterator<Item = &KeyName> {
        let keys = self.keys.iter();
        keys.filter_map(|(name, key)| key.rule.is_none().then_some(name))
    }

    fn is_same(&self, one: &str, other: &str) -> bool {
        one == other || self.ignores_case && one.to_lowercase() == other.to_lowercase()
    }

    /// Whether the schema's own tables still have the foreign keys that were read earlier. Unlike
    /// [`read`](Self::read), this opens no table of other schemas.
    pub(in crate::mariadb) async fn is_current(
        &self,
        connection: &mut MySqlConnection,
    ) -> Result<bool, sqlx::Error> {
        let rules = read_rules(connection, &self.schema, &self.schema).await?;
        let own = self.keys.iter().filter(|(name, _)| name.0 == self.schema);
        let known = own.filter_map(|(name, key)| Some((name, key.rule.as_ref()?)));
        Ok(known.eq(&rules))
    }

    /// The foreign keys that reference a table, with the positions of the referenced columns among
    /// `columns`.
    ///
    /// # Errors
    ///
    /// Names the key that references a column which is not in `columns`.
    pub(in crate::mariadb) fn to(
        &self,
        table: &str,
        columns: &[Column],
    ) -> Result<Vec<IncomingKey>, String> {
        let keys = self.keys.iter();
        keys.filter(|(_, key)| self.is_same(&key.parent, table))
            .map(|(name, key)| key.to(name, columns))
            .collect()
    }
}

impl Reference {
    fn to(
        &self,
        (schema, table, name): &KeyName,
        columns: &[Column],
    ) -> Result<IncomingKey, String> {
        let child = quote_qualified(schema, table);
        let position = |(_, referenced): &(Arc<str>, Arc<str>)| {
            let mut columns = columns.iter();
            let found = columns.position(|column| is_same_column(&column.name, referenced));
            found.ok_or_else(|| {
                format!(
                    "the foreign key {name} of {child} references its column {referenced}, which \
                     is missing, virtual or of an unsupported type"
                )
            })
        };
        let positions = self
            .columns
            .iter()
            .map(position)
            .collect::<Result<_, _>>()?;
        let equal = self.columns.iter().map(|(child, referenced)| {
            let (child, referenced) = (quote(child), quote(referenced));
            format!("accede_child.{child} = accede_parent.{referenced}")
        });
        let rule = self.rule.as_ref();
        Ok(IncomingKey {
            child_table: TableName::qualified(schema, table),
            join: equal.collect::<Vec<_>>().join(" AND ").into(),
            index: rule.and_then(|rule| rule.index.clone()),
            constraint: name.as_str().into(),
            child: child.into(),
            child_columns: self
                .columns
                .iter()
                .map(|(own, _)| Arc::clone(own))
                .collect(),
            columns: positions,
            on_delete: rule.map_or(ReferentialAction::Unknown, |rule| rule.on_delete),
            on_update: rule.map_or(ReferentialAction::Unknown, |rule| rule.on_update),
        })
    }
}

/// A foreign key, seen from the table that declares it.
pub(in crate::mariadb) struct OutgoingReference {
    /// The referenced table.
    pub(in crate::mariadb) schema: String,
    pub(in crate::mariadb) table: String,
    /// Pairs of referencing and referenced columns, spelled as in the foreign key.
    pub(in crate::mariadb) columns: Vec<(String, String)>,
}

/// The foreign keys of a table.
pub(in crate::mariadb) async fn read_outgoing(
    connection: &mut MySqlConnection,
    schema: &str,
    table: &str,
) -> Result<Vec<OutgoingReference>, sqlx::Error> {
    let rows = query(
        "SELECT CONSTRAINT_NAME, REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME, COLUMN_NAME,
                REFERENCED_COLUMN_NAME
         FROM information_schema.KEY_COLUMN_USAGE
         WHERE TABLE_SCHEMA = ? AND TABLE_NAME = ? AND REFERENCED_TABLE_NAME IS NOT NULL
         ORDER BY ORDINAL_POSITION",
    )
    .bind(schema)
    .bind(table)
    .fetch_all(connection)
    .await?;
    let mut keys: BTreeMap<String, OutgoingReference> = BTreeMap::new();
    for row in &rows {
        let key = keys.entry(required(row, 0)?).or_insert(OutgoingReference {
            schema: required(row, 1)?,
            table: required(row, 2)?,
            columns: Vec::new(),
        });
        key.columns.push((required(row, 3)?, required(row, 4)?));
    }
    Ok(keys.into_values().collect())
}

/// The ON DELETE and ON UPDATE rules of the foreign keys in `schema` that reference tables in the
/// schema `referenced`.
async fn read_rules(
    connection: &mut MySqlConnection,
    schema: &str,
    referenced: &str,
) -> Result<BTreeMap<KeyName, Rule>, sqlx::Error> {
    let rows = query(
        "SELECT TABLE_NAME, CONSTRAINT_NAME, REFERENCED_TABLE_NAME, DELETE_RULE, UPDATE_RULE,
                UNIQUE_CONSTRAINT_NAME
         FROM information_schema.REFERENTIAL_CONSTRAINTS
         WHERE CONSTRAINT_SCHEMA = ? AND UNIQUE_CONSTRAINT_SCHEMA = ?",
    );
    let rows = rows.bind(schema).bind(referenced).fetch_all(connection);
    let mut rules = BTreeMap::new();
    for row in &rows.await? {
        let rule = Rule {
            parent: required(row, 2)?,
            on_delete: action(&required(row, 3)?),
            on_update: action(&required(row, 4)?),
            index: text(row, 5)?.filter(|name| name != PRIMARY).map(Into::into),
        };
        let name = (schema.to_owned(), required(row, 0)?, required(row, 1)?);
        rules.insert(name, rule);
    }
    Ok(rules)
}

fn action(rule: &str) -> ReferentialAction {
    match rule {
        "CASCADE" => ReferentialAction::Cascade,
        "SET NULL" | "SET DEFAULT" => ReferentialAction::Set,
        "RESTRICT" | "NO ACTION" => ReferentialAction::Refuse,
        _ => ReferentialAction::Unknown,
    }
}
