//! Tests tables of the application whose names look like Accede's.

use super::{captured, xid};
use crate::schema;

const TABLES: &[&str] = &["app.undo_log", "\"UNDO_LOG\"", "accede_test", "item"];

#[tokio::test]
async fn tables_named_like_accede_tables_are_listed_and_undone() {
    let f = captured(
        r#"CREATE SCHEMA app; CREATE TABLE app.undo_log (id int PRIMARY KEY);
           CREATE TABLE "UNDO_LOG" (id int PRIMARY KEY); CREATE TABLE accede_test (id int PRIMARY KEY);
           CREATE TABLE item (id int PRIMARY KEY);
           CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS
             'BEGIN INSERT INTO accede_test VALUES (NEW.id); RETURN NULL; END';
           CREATE TRIGGER copy AFTER INSERT ON item FOR EACH ROW EXECUTE FUNCTION copy()"#,
        &[],
    )
    .await;
    let listed = schema::tables(&f.url).await.expect("listed");
    assert_eq!(listed.len(), TABLES.len(), "{listed:?}");
    let before = f.dumps(TABLES).await;
    let inserts = [
        "INSERT INTO app.undo_log VALUES (1)",
        "INSERT INTO \"UNDO_LOG\" VALUES (1)",
        "INSERT INTO item VALUES (1)",
    ];
    f.branch(xid(1), &inserts).await.expect("accepted");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dumps(TABLES).await, before);

    let own = f.branch(xid(2), &["DELETE FROM undo_log"]).await;
    let own = own.expect_err("undo_log is Accede's own table").to_string();
    assert!(own.contains("Accede's own tables"), "{own}");
}
