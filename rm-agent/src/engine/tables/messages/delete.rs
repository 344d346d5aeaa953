//! Deletes sent messages from `accede_outbox`, and verifies that they are gone. A message that stays
//! would be sent again and again.

use super::{
    RowKey,
    refusal::{Write, WriteError},
    select,
};
use crate::engine::{
    pool::AtPool,
    tables::own_tables::{OwnTables, answered},
};

const DELETE: Write = Write {
    purpose: "delete sent messages from accede_outbox",
    privileges: "SELECT, UPDATE, DELETE ON accede_outbox",
};
const LEASE: Write = Write {
    purpose: "take its lease in accede_relay",
    privileges: "SELECT, UPDATE ON accede_relay",
};

pub(super) async fn run<DB: OwnTables>(
    pool: &AtPool<DB>,
    rows: &[RowKey],
) -> Result<(), WriteError> {
    let left = DELETE.run(pool, statements::<DB>(rows)).await?;
    verify::<DB>(rows, &left)
}

/// Checks that the relay is allowed to make its writes, without changing anything.
pub(super) async fn check<DB: OwnTables>(pool: &AtPool<DB>) -> Result<(), WriteError> {
    for (write, text) in [
        (DELETE, "DELETE FROM accede_outbox WHERE id = 0 AND 1 = 0"),
        (
            LEASE,
            "UPDATE accede_relay SET name = name WHERE only_row AND 1 = 0",
        ),
    ] {
        write.run(pool, text.to_owned()).await?;
    }
    if !DB::ALWAYS_ROLLS_BACK {
        return Ok(());
    }
    // Row triggers fire only if a row is affected, so delete one and roll back.
    let first = "SELECT id, message_id FROM accede_outbox ORDER BY id LIMIT 1";
    let rows = select(pool, first.to_owned(), |row| RowKey::read::<DB>(row, 0)).await?;
    if rows.is_empty() {
        return Ok(());
    }
    let opened = answered(async { Ok(DB::open(pool, "SELECT 1".to_owned()).await) }).await;
    let (mut pooled, _) = opened.map_err(|error| DB::failure(&error))??;
    let left = answered(DB::fetch_rows(pooled.get(), statements::<DB>(&rows))).await;
    if matches!(left, Ok(_) | Err(sqlx::Error::Database(_))) {
        DB::roll_back_for_reuse(&mut pooled).await;
    }
    drop(pooled);
    let error = match left {
        Ok(left) => return verify::<DB>(&rows, &left),
        Err(error) => error,
    };
    Err(DELETE.explain(pool, error).await)
}

/// Builds the SQL that deletes the rows and then selects any rows that still have their ids.
fn statements<DB: OwnTables>(rows: &[RowKey]) -> String {
    let ids: Vec<String> = rows.iter().map(|row| row.id.to_string()).collect();
    format!(
        "{}; SELECT id, message_id FROM accede_outbox WHERE id IN ({})",
        DB::delete_messages("accede_outbox", rows),
        ids.join(", ")
    )
}

fn verify<DB: OwnTables>(deleted: &[RowKey], left: &[DB::Row]) -> Result<(), WriteError> {
    let mut left = left.iter().flat_map(|row| RowKey::read::<DB>(row, 0));
    match left.find(|row| deleted.contains(row)) {
        None => Ok(()),
        Some(row) => Err(DELETE.refused(
            &format!("row {} is still there after a DELETE", row.id),
            "remove the trigger or rule that keeps it",
        )),
    }
}
