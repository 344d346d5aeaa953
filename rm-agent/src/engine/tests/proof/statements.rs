//! Generates the random statements that have the same form in every dialect.

use crate::engine::tests::random::Random;

/// A random table, which generates the parts of a statement that depend on the dialect.
pub(crate) trait RandomTable {
    type Schema;

    /// The name, as it is written in SQL.
    fn name(&self) -> &str;
    /// The names of the columns that an INSERT assigns.
    fn insert_columns(&self) -> Vec<&str>;
    /// Generates a value for the column `name`.
    fn value(&self, random: &mut Random, schema: &Self::Schema, name: &str) -> String;
    fn condition(&self, random: &mut Random, schema: &Self::Schema) -> String;
    fn assignment(&self, random: &mut Random, schema: &Self::Schema) -> String;
}

pub(crate) fn row<T: RandomTable>(random: &mut Random, schema: &T::Schema, table: &T) -> String {
    let values: Vec<String> = table
        .insert_columns()
        .iter()
        .map(|name| table.value(random, schema, name))
        .collect();
    format!("({})", values.join(", "))
}

pub(crate) fn into<T: RandomTable>(table: &T) -> String {
    let columns = table.insert_columns().join(", ");
    format!("INSERT INTO {} ({columns})", table.name())
}

pub(crate) fn insert<T: RandomTable>(random: &mut Random, schema: &T::Schema, table: &T) -> String {
    format!("{} VALUES {}", into(table), row(random, schema, table))
}

/// Generates an INSERT of at least one row and at most `limit` rows.
pub(crate) fn insert_up_to<T: RandomTable>(
    limit: usize,
    random: &mut Random,
    schema: &T::Schema,
    table: &T,
) -> String {
    let rows: Vec<String> = (0..1 + random.below(limit))
        .map(|_| row(random, schema, table))
        .collect();
    format!("{} VALUES {}", into(table), rows.join(", "))
}

pub(crate) fn update<T: RandomTable>(random: &mut Random, schema: &T::Schema, table: &T) -> String {
    let set = table.assignment(random, schema);
    let condition = table.condition(random, schema);
    format!("UPDATE {} SET {set} WHERE {condition}", table.name())
}

pub(crate) fn update_all<T: RandomTable>(
    random: &mut Random,
    schema: &T::Schema,
    table: &T,
) -> String {
    let set = table.assignment(random, schema);
    format!("UPDATE {} SET {set}", table.name())
}

pub(crate) fn update_unique<T: RandomTable>(
    random: &mut Random,
    _: &T::Schema,
    table: &T,
) -> String {
    let (new, old) = (random.below(24), random.below(24));
    format!("UPDATE {} SET u = {new} WHERE u = {old}", table.name())
}

pub(crate) fn delete<T: RandomTable>(random: &mut Random, schema: &T::Schema, table: &T) -> String {
    let condition = table.condition(random, schema);
    format!("DELETE FROM {} WHERE {condition}", table.name())
}
