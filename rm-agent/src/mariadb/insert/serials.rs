//! Finds out which rows of an INSERT leave their `AUTO_INCREMENT` key to the database, if the text
//! alone does not show it: a parameter may be NULL, and the `sql_mode` decides about 0.

use std::sync::Arc;

use sqlx::MySqlConnection;

use crate::{
    at::{
        mysql::{insert::CellKind, statement::Write},
        table::is_same_column,
    },
    mariadb::{Statement, catalog::TableInfo, images, plan::consume_parameters},
};

#[derive(Debug)]
pub(super) struct UnclearSerials {
    /// Returns one digit for each row, which is 1 if its key is generated.
    query: String,
    /// The key's place in each row.
    place: usize,
    pub(super) sql: String,
    write: Write,
    pub(super) info: Arc<TableInfo>,
}

impl UnclearSerials {
    /// `None` if the text is clear. So is a single row, whose key the result reports.
    pub(super) fn of(sql: &str, write: &Write, info: &Arc<TableInfo>) -> Option<Self> {
        let parts = write
            .insert
            .as_ref()
            .filter(|_| write.returning.is_none())?;
        let rows = parts.rows.as_ref().filter(|rows| rows.len() > 1)?;
        let serial = &info.table.columns[info.auto_increment?].name;
        let columns = parts.columns.as_ref().unwrap_or(&info.visible);
        let place = columns
            .iter()
            .position(|name| is_same_column(name, serial))?;
        let (mut digits, mut unneeded, mut taken) = (Vec::new(), 0, 0);
        for (number, cell) in rows.iter().flat_map(|row| row.iter().enumerate()) {
            let text = &sql[cell.span.clone()];
            if number != place || !["?", "0", "'0'"].contains(&text) {
                digits.extend((number == place).then(|| "0".to_owned()));
                unneeded += cell.parameters;
                continue;
            }
            taken += unneeded + cell.parameters;
            let is_generated = format!(
                "CASE {text} = 0 WHEN 0 THEN 0 \
                 WHEN 1 THEN @@sql_mode NOT LIKE '%NO_AUTO_VALUE_ON_ZERO%' ELSE 1 END"
            );
            let terms = [
                consume_parameters(std::mem::take(&mut unneeded)),
                vec![&is_generated],
            ];
            digits.push(terms.concat().join(" AND "));
        }
        let rest = [consume_parameters(write.parameters - taken), vec!["TRUE"]].concat();
        let is_unclear = digits.len() == rows.len() && digits.iter().any(|digit| digit != "0");
        is_unclear.then(|| Self {
            query: format!(
                "SELECT CONCAT({}), {} LIMIT 1",
                digits.join(", "),
                rest.join(" AND ")
            ),
            place,
            sql: sql.to_owned(),
            write: write.clone(),
            info: Arc::clone(info),
        })
    }

    /// The write as if it had NULL in its text for each generated key; `None` if there is none.
    pub(super) async fn resolve(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
    ) -> Result<Option<Write>, sqlx::Error> {
        let asking = statement.with_text(self.query.clone(), statement.arguments());
        let mut digits = None;
        let asked = asking.run(connection, false, |row| {
            images::value(row, 0).map(|value| digits = value)
        });
        asked.await?;
        Ok(digits
            .filter(|digits| digits.contains(&b'1'))
            .map(|digits| {
                let mut write = self.write.clone();
                let rows = write
                    .insert
                    .iter_mut()
                    .flat_map(|parts| parts.rows.iter_mut().flatten());
                for (row, _) in rows.zip(digits).filter(|(_, digit)| *digit == b'1') {
                    row[self.place].kind = CellKind::Absent;
                }
                write
            }))
    }
}
