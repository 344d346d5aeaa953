//! Rights, and tables that somebody else has created.

use accede_log::rows::Store as _;
use accede_store::{MYSQL_SCHEMA, POSTGRES_SCHEMA};

use crate::fixture::{Db, append, assert_refusal, on, row};
use crate::logged;

on!([postgres, mariadb] {
    unknown_database_or_user_is_refused,
    user_without_the_right_to_create_is_told_a_statement_that_helps,
    published_schema_works_with_the_grants_that_check_names,
    unfit_table_is_refused,
    statements_are_not_logged,
});

async fn unknown_database_or_user_is_refused(db: &Db) {
    let other = Db::at(format!("{}_x", db.url));
    assert_refusal(other.database().connect().await, "create the database");
    // MySQL picks a random authentication plugin for each unknown user, and its error depends on it.
    for number in 0..20 {
        let stranger = Db::at(db.url.replace('@', &format!("{number}:hunter2@")));
        let error = assert_refusal(stranger.database().connect().await, "the password");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

/// Returns the statement that an error recommends.
fn remedy(error: &str) -> &str {
    error.rsplit('`').nth(1).expect(error)
}

/// On PostgreSQL, the tables are then in the role's own schema.
async fn user_without_the_right_to_create_is_told_a_statement_that_helps(db: &Db) {
    let (db, user) = db.with_user().await;
    db.run(&if db.is_postgres() {
        "REVOKE CREATE ON SCHEMA public FROM PUBLIC".to_owned()
    } else {
        format!("GRANT SELECT, INSERT, UPDATE, DELETE ON * TO {user}")
    })
    .await;
    let created = db.connect().await.create(b"header", &row(0)).await;
    db.run(remedy(&assert_refusal(created, "cannot create")))
        .await;
    db.log(1).await.check().await.unwrap();
}

async fn published_schema_works_with_the_grants_that_check_names(db: &Db) {
    let (db, user) = db.with_user().await;
    db.run(if db.is_postgres() {
        POSTGRES_SCHEMA
    } else {
        MYSQL_SCHEMA
    })
    .await;
    assert_refusal(db.connect().await.header().await, "GRANT");
    for (table, granted, missing) in [
        ("accede_log", "SELECT, INSERT, DELETE", "UPDATE"),
        ("accede_log_snapshot", "SELECT, INSERT, UPDATE", "DELETE"),
        ("accede_log_instance", "SELECT", "INSERT"),
    ] {
        db.run(&format!("GRANT {granted} ON {table} TO {user}"))
            .await;
        let checked = db.connect().await.check().await;
        db.run(remedy(&assert_refusal(
            checked,
            &format!("{missing} on {table};"),
        )))
        .await;
    }
    let mut tables = db.log(1).await;
    tables.check().await.unwrap();
    assert_eq!(append(&mut *tables, 2).await, Ok(true));
}

async fn unfit_table_is_refused(db: &Db) {
    let changes = if db.is_postgres() {
        [
            ("accede_log SET UNLOGGED", "SET LOGGED"),
            (
                "accede_log DROP CONSTRAINT accede_log_pkey",
                "primary key (idx)",
            ),
            (
                "accede_log_snapshot SET UNLOGGED",
                "accede_log_snapshot SET LOGGED",
            ),
        ]
    } else {
        [
            ("accede_log ENGINE = MyISAM", "ENGINE = InnoDB"),
            (
                "accede_log DROP PRIMARY KEY, ADD PRIMARY KEY (idx, chain)",
                "primary key (idx)",
            ),
            ("accede_log_snapshot MODIFY body blob NOT NULL", "longblob"),
        ]
    };
    for (change, words) in changes
        .iter()
        .chain(&[("accede_log DROP span", "other columns")])
    {
        let mut tables = db.log(0).await;
        db.run(&format!("ALTER TABLE {change}")).await;
        assert_refusal(tables.check().await, words);
        db.run("DROP TABLE accede_log, accede_log_snapshot").await;
    }
}

async fn statements_are_not_logged(db: &Db) {
    db.log(1).await;
    db.run("SELECT 'a statement of the test'").await;
    assert_ne!(logged::lines_with(&["a statement of the test"]), 0);
    assert_eq!(logged::lines_with(&["accede_log (idx, span"]), 0);
}
