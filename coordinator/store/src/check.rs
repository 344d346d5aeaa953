//! Creates the tables, and verifies existing ones.

use accede_connect::other_roles;
use accede_connect::server_version::{self, TooOld};
use accede_log::rows::StoreError;

use crate::error::Cause;
use crate::statements::Session;
use crate::{MYSQL_SCHEMA, POSTGRES_SCHEMA, mysql, postgres};

struct Table {
    name: &'static str,
    key: &'static str,
    /// The columns outside the key.
    rest: &'static str,
}

const TABLES: [Table; 3] = [
    Table {
        name: "accede_log",
        key: "idx",
        rest: "span, kind, chain, server, body",
    },
    Table {
        name: "accede_log_snapshot",
        key: "idx, digest, part",
        rest: "body",
    },
    Table {
        name: "accede_log_instance",
        key: "id",
        rest: "beat, status",
    },
];

impl Session {
    /// Runs the schema if a table is missing. Even `IF NOT EXISTS` needs the right to create.
    pub(crate) async fn create_tables(&mut self) -> Result<(), StoreError> {
        for Table { name, .. } in TABLES {
            match self.select(&format!("SELECT 1 FROM {name} LIMIT 0")).await {
                Err(failure) if failure.cause == Cause::NoTable => return self.run_schema().await,
                other => other?,
            };
        }
        Ok(())
    }

    async fn run_schema(&mut self) -> Result<(), StoreError> {
        let created = if self.is_postgres() {
            self.refuse_second_log().await?;
            let parts = [
                postgres::ONE_CREATOR,
                POSTGRES_SCHEMA,
                postgres::REVOKE_DEFAULTS,
            ];
            self.write(&parts.concat()).await
        } else {
            self.write(MYSQL_SCHEMA.trim_end().trim_end_matches(';'))
                .await
        };
        match created {
            Err(failure) if matches!(failure.cause, Cause::NoRight | Cause::NoSchema) => {
                let user = self.user().await?;
                let (grant, file) = if self.is_postgres() {
                    (format!("CREATE SCHEMA AUTHORIZATION {user}"), "postgres")
                } else {
                    (format!("GRANT CREATE ON * TO {user}"), "mysql")
                };
                Err(StoreError::refusal(format!(
                    "cannot create the log's tables: {}; run `{grant}` in this database, or create \
                     them with coordinator/store/schema/{file}.sql",
                    failure.message
                )))
            }
            other => Ok(other.map(drop)?),
        }
    }

    /// Returns why the server is unsupported, if it is.
    pub(crate) async fn old_version(&mut self) -> Result<Option<TooOld>, StoreError> {
        let checked = if self.is_postgres() {
            let version = self
                .text("SELECT current_setting('server_version')")
                .await?;
            server_version::check_postgres(&version)
        } else {
            server_version::check_mysql(&self.text("SELECT VERSION()").await?)
        };
        Ok(checked.err())
    }

    /// Another role, as after a rotation of credentials, would otherwise begin a log of its own.
    async fn refuse_second_log(&mut self) -> Result<(), StoreError> {
        let Some(other) = self.select(postgres::OTHER_LOGS).await?.pop() else {
            return Ok(());
        };
        let (schema, user): (String, _) = (other.get(0)?, self.user().await?);
        Err(StoreError::refusal(format!(
            "the schema {schema} has a log that the role {user} does not see; grant that role USAGE \
             on the schema, and run `ALTER ROLE {user} SET search_path = {schema}`. For a second \
             log in this database, create its tables with coordinator/store/schema/postgres.sql"
        )))
    }

    pub(crate) async fn check_tables(&mut self) -> Result<(), StoreError> {
        for table in &TABLES {
            self.check_rights(table).await?;
            self.check_definition(table).await?;
        }
        if self.is_postgres()
            && let Err(error) = self.warn_of_other_roles().await
        {
            tracing::warn!(%error, "cannot check which roles have access to the log's tables");
        }
        Ok(())
    }

    /// Revokes nothing, because another instance or a backup may depend on a grant.
    async fn warn_of_other_roles(&mut self) -> Result<(), StoreError> {
        let names = TABLES.map(|table| format!("'{}'", table.name));
        let query = format!(
            "SELECT name, CASE WHEN writes THEN 'change' ELSE 'read' END, array_to_string(remedy, ' ') \
             FROM ({}) AS other (name, reads, writes, members, remedy)",
            other_roles::query(&names.join(", "))
        );
        for row in self.select(&query).await? {
            let [role, access, remedy]: [String; 3] = [row.get(0)?, row.get(1)?, row.get(2)?];
            tracing::warn!(
                "the role {role} can {access} the log's tables, which hold all decisions and \
                 payloads; unless the coordinator or its backups use that role, run `{remedy}`"
            );
        }
        Ok(())
    }

    /// Tries each kind of statement on no rows, which also covers roles and a read-only server.
    /// PostgreSQL requires UPDATE to lock a row.
    async fn check_rights(&mut self, Table { name, key, rest }: &Table) -> Result<(), StoreError> {
        let select = format!("SELECT {key}, {rest} FROM {name}");
        let column = rest.rsplit(' ').next().unwrap_or(rest);
        for (right, statement) in [
            ("SELECT", select.clone()),
            (
                "INSERT",
                format!("INSERT INTO {name} ({key}, {rest}) {select}"),
            ),
            ("UPDATE", format!("UPDATE {name} SET {column} = {column}")),
            ("DELETE", format!("DELETE FROM {name}")),
        ] {
            match self.write(&format!("{statement} WHERE 1 = 0")).await {
                Err(failure) if failure.cause == Cause::NoRight => {
                    let user = self.user().await?;
                    return Err(StoreError::refusal(format!(
                        "the user lacks the right {right} on {name}; run `GRANT SELECT, INSERT, \
                         UPDATE, DELETE ON {name} TO {user}`"
                    )));
                }
                other => other?,
            };
        }
        Ok(())
    }

    async fn check_definition(
        &mut self,
        Table { name, key, .. }: &Table,
    ) -> Result<(), StoreError> {
        let query = if self.is_postgres() {
            postgres::describe(name)
        } else {
            mysql::describe(name)
        };
        let (found_key, problem): (String, String) = match self.select(&query).await?.pop() {
            Some(table) => (table.get(0)?, table.get(1)?),
            None => Default::default(),
        };
        if !problem.is_empty() {
            return Err(StoreError::refusal(format!("the table {name} {problem}")));
        }
        if found_key != *key {
            return Err(StoreError::refusal(format!(
                "the table {name} lacks the primary key ({key}), so it could take a row twice; if \
                 a dump is being loaded, wait until it is complete, and otherwise add that key"
            )));
        }
        Ok(())
    }

    async fn user(&mut self) -> Result<String, StoreError> {
        let query = if self.is_postgres() {
            postgres::USER
        } else {
            mysql::USER
        };
        self.text(query).await
    }

    /// Runs a query that returns one text value.
    pub(crate) async fn text(&mut self, query: &str) -> Result<String, StoreError> {
        let row = self.select(query).await?.pop();
        row.map_or(Ok(String::new()), |row| row.get(0))
    }
}
