//! Finds the columns whose existing values may violate a NOT VALID constraint of a table.

use sqlx::PgConnection;

use crate::at::table::Table;

const SQL: &str = "
SELECT DISTINCT a.attname::text
FROM pg_catalog.pg_constraint k
CROSS JOIN LATERAL (VALUES (k.conrelid, k.conkey), (k.confrelid, k.confkey)) s(id, columns)
JOIN pg_catalog.pg_attribute used ON used.attrelid = s.id
JOIN pg_catalog.pg_attribute a ON a.attrelid = s.id
WHERE NOT k.convalidated AND s.id = ANY ($1::int8[]::oid[])
  -- Only the dependencies have an index for both ends of a foreign key.
  AND k.oid = ANY (ARRAY(SELECT d.objid FROM pg_catalog.pg_depend d
                         WHERE d.refclassid = 'pg_catalog.pg_class'::regclass AND d.refobjid = ANY ($1::int8[]::oid[])))
  AND coalesce((to_jsonb(k) ->> 'conenforced')::boolean, true)
  AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = ''
  -- The whole row and a generated column may depend on any column.
  AND (0 = ANY (s.columns)
       OR used.attnum = ANY (s.columns) AND (used.attnum = a.attnum OR used.attgenerated <> ''))";

/// Records the constrained columns in `table`, whose columns and foreign keys must already be read.
pub(super) async fn read_constrained(
    connection: &mut PgConnection,
    table: &mut Table,
) -> Result<(), sqlx::Error> {
    let storage: Vec<i64> = table.storage.iter().copied().map(i64::from).collect();
    let names = sqlx::query_scalar(SQL).bind(storage).fetch_all(connection);
    table.constrained = super::positions(table, &names.await?)?;
    // The NOT VALID constraints are checked against the undo record, so it must hold their columns.
    table.recorded.extend(&table.constrained);
    Ok(())
}
