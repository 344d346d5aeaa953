//! Digests the tables of a MySQL or MariaDB database.
//!
//! `CHECKSUM TABLE` would be shorter, but it depends on how values are stored, which an undo may
//! change.

use accede_rm_agent::proxied::development::is_own_table;

use crate::dev::{dialect::Kind, session::Session};

/// Selects each table's stored columns, with their types.
const COLUMNS: &str = "
SELECT table_name, column_name, data_type FROM information_schema.columns
WHERE table_schema = DATABASE() AND COALESCE(generation_expression, '') = ''
  AND table_name IN (SELECT table_name FROM information_schema.tables
                     WHERE table_schema = DATABASE() AND table_type NOT IN ('VIEW', 'SEQUENCE'))
ORDER BY CAST(table_name AS BINARY), ordinal_position";

/// The name and the digest of each table that has rows.
pub(super) async fn digests(session: &mut Session) -> Result<Vec<Vec<String>>, String> {
    let quoted = |name: &str| Kind::MySql.dialect().identifier(name);
    let value = |column: &Vec<String>| {
        // As text, a FLOAT has only six digits.
        let exactly = if column[2] == "float" { " + 0E0" } else { "" };
        let name = quoted(&column[1]);
        format!("IFNULL(SHA2(CAST({name}{exactly} AS BINARY), 256), '-')")
    };
    let mut columns = session.rows(COLUMNS).await?;
    columns.retain(|column| !is_own_table(&column[0]));
    let mut digests = Vec::new();
    for columns in columns.chunk_by(|a, b| a[0] == b[0]) {
        let (name, values) = (&columns[0][0], Vec::from_iter(columns.iter().map(value)));
        let (table, row) = (quoted(name), values.join(", "));
        // The catalog hides the columns that the user may not read, but the first query fails.
        let sql = format!(
            "SELECT * FROM {table} LIMIT 0;
             SELECT SUM(CAST(CONV(LEFT(SHA2(CONCAT({row}), 256), 15), 16, 10) AS UNSIGNED)) FROM {table}"
        );
        let [digest] = session.values(&sql).await?;
        digests.extend((!digest.is_empty()).then(|| vec![name.clone(), digest]));
    }
    Ok(digests)
}
