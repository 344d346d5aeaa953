//! Gives a transaction's messages [new ids](crate::engine::tables::messages::published), by inserting them again.

use sqlx::{MySql, MySqlConnection};

use crate::{
    engine::{
        dialect::Driver as _,
        tables::own_tables::{OwnTables as _, Refusal},
    },
    limits::PHASE_TWO_BATCH,
};

const COLUMNS: &str = "message_id, xid, branch_id, topic, ordering_key, headers, body, created, may_go_unheard, problem";

pub(super) async fn renumber(
    connection: &mut MySqlConnection,
    rows: Vec<(u64, u64)>,
) -> Result<(), sqlx::Error> {
    for rows in rows.chunks(PHASE_TWO_BATCH) {
        let id =
            |(first, place): &(u64, u64)| format!("{first} + {place} * @@auto_increment_increment");
        // Locking a row that a savepoint's rollback has removed would block other transactions' inserts.
        let find = format!(
            "DELETE FROM accede_outbox WHERE id = 0 AND 1 = 0 LIMIT 1; \
             SELECT id, CAST(LAST_INSERT_ID() AS SIGNED) FROM accede_outbox \
             WHERE id IN ({}) AND ordering_key IS NOT NULL ORDER BY id LIMIT {PHASE_TWO_BATCH}",
            Vec::from_iter(rows.iter().map(id)).join(", ")
        );
        let found = match MySql::fetch_rows(connection, find).await {
            // Publishing needs no privilege but INSERT.
            Err(error) if matches!(MySql::refusal(&error), Some(Refusal::Privilege { .. })) => {
                return Ok(());
            }
            found => found?,
        };
        let Some(first) = found.first() else { continue };
        let last_insert_id = MySql::read_int(first, 1)?.cast_unsigned();
        let mut replace = String::new();
        // A statement for several rows may scan the table, and so wait for other transactions' messages.
        for row in &found {
            let own = format!("FROM accede_outbox WHERE id = {}", MySql::read_int(row, 0)?);
            replace += &format!(
                "INSERT INTO accede_outbox ({COLUMNS}) SELECT {COLUMNS} {own}; DELETE {own}; "
            );
        }
        MySql::send(
            connection,
            format!("{replace}DO LAST_INSERT_ID({last_insert_id})"),
        )
        .await?;
    }
    Ok(())
}
