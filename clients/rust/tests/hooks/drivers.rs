//! Implements the tests' operations for each driver, on a pool of two connections.

use accede_proxy_hooks::{deadpool_postgres::with_hooks, diesel::XidPool};
use anyhow::Result;
use diesel::{Connection as _, PgConnection, QueryResult, RunQueryDsl as _};

pub(crate) trait Driver: Sized {
    async fn connect(url: String) -> Result<Self>;

    /// Runs one statement in autocommit, or several in a local transaction.
    async fn run(&self, statements: Vec<String>) -> Result<()>;
}

impl Driver for XidPool {
    async fn connect(url: String) -> Result<Self> {
        let builder = diesel::r2d2::Pool::builder().max_size(2);
        Ok(tokio::task::spawn_blocking(move || Self::new(builder, &url)).await??)
    }

    async fn run(&self, statements: Vec<String>) -> Result<()> {
        let autocommit = statements.len() == 1;
        let all = |connection: &mut PgConnection| -> QueryResult<()> {
            for sql in statements {
                diesel::sql_query(sql).execute(connection)?;
            }
            Ok(())
        };
        let work = move |connection: &mut PgConnection| {
            if autocommit {
                all(connection)
            } else {
                connection.transaction(all)
            }
        };
        Ok(XidPool::run(self, work).await??)
    }
}

impl Driver for deadpool_postgres::Pool {
    async fn connect(url: String) -> Result<Self> {
        let manager = deadpool_postgres::Manager::new(url.parse()?, tokio_postgres::NoTls);
        Ok(with_hooks(Self::builder(manager)).max_size(2).build()?)
    }

    async fn run(&self, statements: Vec<String>) -> Result<()> {
        let mut client = self.get().await?;
        if let [sql] = &statements[..] {
            client.execute(sql, &[]).await?;
            return Ok(());
        }
        let local = client.transaction().await?;
        for sql in &statements {
            local.execute(sql, &[]).await?;
        }
        Ok(local.commit().await?)
    }
}
