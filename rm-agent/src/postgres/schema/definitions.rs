//! Reads the definitions of Accede's tables from the migrations, so that they are stated only once.
//!
//! This is not an SQL parser. It relies on the layout of those files: one column or key per line.

/// A `CREATE TABLE` statement.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Definition<'a> {
    pub(super) name: &'a str,
    pub(super) columns: Vec<Column<'a>>,
    /// The columns of the primary key, separated by commas and spaces.
    pub(super) key: &'a str,
    /// The columns of each further unique constraint, separated by commas and spaces.
    pub(super) unique: Vec<&'a str>,
    /// The storage parameters, in parentheses.
    pub(super) storage: Option<&'a str>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Column<'a> {
    pub(super) name: &'a str,
    /// The type, as the migration spells it.
    pub(super) type_name: &'a str,
    pub(super) not_null: bool,
    pub(super) default: Option<&'a str>,
    pub(super) is_identity: bool,
}

pub(super) fn read(migrations: &str) -> Vec<Definition<'_>> {
    let statements = migrations.split("\nCREATE TABLE IF NOT EXISTS ").skip(1);
    statements.filter_map(read_table).collect()
}

fn read_table(text: &str) -> Option<Definition<'_>> {
    let (name, rest) = text.split_once(" (\n")?;
    let (body, rest) = rest.split_once("\n)")?;
    let mut table = Definition {
        name,
        storage: rest.split_once(';')?.0.strip_prefix(" WITH "),
        ..Definition::default()
    };
    let lines = body.lines().map(|line| line.trim().trim_end_matches(','));
    for line in lines.filter(|line| !line.starts_with("--")) {
        let list = |start: &str| line.strip_prefix(start)?.strip_suffix(')');
        if let Some(columns) = list("PRIMARY KEY (") {
            table.key = columns;
        } else if let Some(columns) = list("UNIQUE (") {
            table.unique.push(columns);
        } else {
            let mut words = line.split_whitespace();
            let (name, type_name) = (words.next()?, words.next()?);
            let is_key = line.contains("PRIMARY KEY");
            if is_key {
                table.key = name;
            }
            table.columns.push(Column {
                name,
                type_name,
                not_null: is_key || line.contains("NOT NULL"),
                default: words.skip_while(|word| *word != "DEFAULT").nth(1),
                is_identity: line.contains("AS IDENTITY"),
            });
        }
    }
    Some(table)
}

#[cfg(test)]
mod tests {
    use super::{super::SQL, read};
    use crate::engine::tables::own_tables::is_own;

    #[test]
    fn every_migration_table_is_parsed_and_listed_as_own_table() {
        let tables = read(SQL);
        assert_eq!(tables.len(), SQL.matches("CREATE TABLE").count());
        for table in tables {
            let listed = format!("('{}', ", table.name);
            let is_listed = include_str!("../own_tables.sql").contains(&listed);
            assert!(is_listed && is_own(table.name), "{table:?}");
        }
    }
}
