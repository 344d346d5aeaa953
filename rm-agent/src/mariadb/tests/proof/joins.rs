//! Generates random writes that join tables.

use super::{
    random::Random,
    schema::{Schema, Table},
};

pub(super) fn update_join(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let other = random.pick(&schema.tables);
    let join = random.pick(&["JOIN", "LEFT JOIN"]);
    format!(
        "UPDATE {} AS me {join} {} AS o ON o.n = me.n + {} SET me.s = 'joined', me.n = me.n + 1 WHERE me.u > {}",
        table.name,
        other.name,
        random.below(2),
        random.below(12)
    )
}

pub(super) fn delete_join(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let other = random.pick(&schema.tables);
    format!(
        "DELETE me FROM {} AS o JOIN {} AS me ON o.u = me.n WHERE me.u > {}",
        other.name,
        table.name,
        random.below(20)
    )
}

/// The other table is derived, so that `s` is unambiguous.
pub(super) fn update_comma_join(random: &mut Random, schema: &Schema, table: &Table) -> String {
    format!(
        "UPDATE (SELECT DISTINCT n AS k FROM {}) AS o, {} AS me SET s = 'comma', me.n = k + 1 WHERE u = k",
        random.pick(&schema.tables).name,
        table.name
    )
}

pub(super) fn delete_using(random: &mut Random, schema: &Schema, table: &Table) -> String {
    format!(
        "DELETE FROM me USING {} AS o, {} AS me WHERE o.u = me.n AND me.u > {}",
        random.pick(&schema.tables).name,
        table.name,
        random.below(20)
    )
}
