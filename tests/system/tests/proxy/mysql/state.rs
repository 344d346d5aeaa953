//! Tests `SHOW accede.state`.

use anyhow::Result;

use super::{Fixture, TAKE};

#[tokio::test]
async fn state_follows_the_local_transaction() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let mut client = f.client_in(f.begin().await?).await?;
    for (sql, state) in [
        ("SELECT count FROM stock", "idle"),
        ("BEGIN", "read"),
        (
            "SELECT count FROM stock WHERE product = 1 FOR UPDATE",
            "locked",
        ),
        ("SAVEPOINT a", "locked"),
        (TAKE, "written"),
        ("ROLLBACK TO a", "locked"),
        ("COMMIT", "idle"),
        ("SET accede.xid = 'local'", "idle"),
        ("SET autocommit = 0", "idle"),
        ("SELECT count FROM stock", "read"),
        (TAKE, "written"),
        ("COMMIT AND CHAIN", "read"),
        ("SET accede.xid = ''", "read"),
        ("ROLLBACK", "idle"),
    ] {
        client.ok(&[sql]).await?;
        assert_eq!(client.value("SHOW accede.state").await?, state, "{sql}");
    }
    Ok(())
}
