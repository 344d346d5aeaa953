//! A small program that changes two databases atomically.

use accede_rm_agent::{RmAgent, global_lock, schema, sqlite::AtPool};
use accede_tm_client::{TransactionClient, global_transaction};

struct Bank {
    transactions: TransactionClient,
    giro: AtPool,
    savings: AtPool,
}

/// `Ok` commits in both databases, `Err` undoes both.
#[global_transaction(client = bank.transactions, name = "save-money")]
async fn save(bank: &Bank, euros: i64) -> anyhow::Result<()> {
    sqlx::query("UPDATE account SET euros = euros + ? WHERE owner = 'ann'")
        .bind(euros)
        .execute(&bank.savings)
        .await?;
    let taken =
        sqlx::query("UPDATE account SET euros = euros - ?1 WHERE owner = 'ann' AND euros >= ?1")
            .bind(euros)
            .execute(&bank.giro)
            .await?;
    anyhow::ensure!(taken.rows_affected() == 1, "ann has no {euros} euros");
    Ok(())
}

/// Runs the program and returns its lines of output.
pub(crate) async fn run(
    coordinator: &str,
    giro: &str,
    savings: &str,
) -> anyhow::Result<Vec<String>> {
    schema::create(giro).await?;
    schema::create(savings).await?;
    let agent = RmAgent::builder("bank")
        .coordinator(coordinator)
        .sqlite("giro", giro)
        .sqlite("savings", savings)
        .start()
        .await?;
    let bank = Bank {
        transactions: TransactionClient::builder(coordinator)
            .name("bank")
            .build()?,
        giro: agent.sqlite_pool("giro")?,
        savings: agent.sqlite_pool("savings")?,
    };
    for (pool, euros) in [(&bank.giro, 100), (&bank.savings, 0)] {
        sqlx::raw_sql("CREATE TABLE account (owner TEXT PRIMARY KEY, euros INTEGER NOT NULL)")
            .execute(pool.plain())
            .await?;
        sqlx::query("INSERT INTO account VALUES ('ann', ?)")
            .bind(euros)
            .execute(pool.plain())
            .await?;
    }
    let mut said = Vec::new();
    for euros in [30, 500] {
        said.push(match save(&bank, euros).await {
            Ok(()) => format!("{euros} euros saved"),
            Err(error) => format!("{euros} euros not saved: {error}"),
        });
    }
    for (name, pool) in [("giro", &bank.giro), ("savings", &bank.savings)] {
        // Waits until no change to this row can be rolled back any more.
        let touch = "UPDATE account SET euros = euros WHERE owner = 'ann' RETURNING euros";
        let euros: i64 = global_lock(sqlx::query_scalar(touch).fetch_one(pool)).await?;
        said.push(format!("{name}: {euros}"));
    }
    bank.transactions.shutdown().await;
    agent.shutdown().await;
    Ok(said)
}
