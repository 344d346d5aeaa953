//! Checks that the kit passes a correct subscriber and catches one that writes outside its
//! transaction.

use std::sync::Arc;

use accede_rm_agent::{
    FencedTransaction,
    message::{Message, Received, Subscriber},
    subscriber,
};
use accede_test_servers::postgres;
use accede_testkit::{Broken, Report, Rule, TestKit};
use sqlx::PgPool;

const ADD: &str = "UPDATE points SET sum = sum + $1";

struct Points(PgPool);

impl Points {
    #[subscriber(topic = "order.paid", name = "points.add")]
    async fn sound(&self, tx: &mut FencedTransaction, paid: Received<i64>) -> sqlx::Result<()> {
        sqlx::query(ADD).bind(paid.body).execute(tx).await.map(drop)
    }

    #[subscriber(topic = "order.paid", name = "points.add")]
    async fn careless(&self, _: &mut FencedTransaction, paid: Received<i64>) -> sqlx::Result<()> {
        sqlx::query(ADD)
            .bind(paid.body)
            .execute(&self.0)
            .await
            .map(drop)
    }
}

async fn play(subscriber: fn(&Arc<Points>) -> Subscriber) -> Result<Report, Broken> {
    let url = postgres::database().await;
    let pool = PgPool::connect(&url).await.expect("a database");
    let made = sqlx::query("CREATE TABLE points AS SELECT 0::bigint AS sum")
        .execute(&pool)
        .await;
    made.expect("a table");
    let kit = TestKit::postgres(&url).await.expect("a kit");
    let trial = kit
        .subscriber(&subscriber(&Arc::new(Points(pool.clone()))))
        .expect("bound");
    let ask = move |sql: &'static str| {
        let pool = pool.clone();
        async move {
            Ok(sqlx::query_scalar::<_, String>(sql)
                .fetch_one(&pool)
                .await?)
        }
    };
    let look = ask.clone();
    trial
        .reset(move || {
            let reset = ask("UPDATE points SET sum = 0 RETURNING ''");
            async { reset.await.map(drop) }
        })
        .observe(move || look("SELECT sum::text FROM points"))
        .cases(80)
        .run(|number| Message::new("order.paid", (number + 5).to_string()))
        .await
}

#[tokio::test]
async fn correct_subscriber_passes() {
    let report = play(Points::sound_subscriber).await.expect("all holds");
    assert!(report.committed > report.cases);
}

#[tokio::test]
async fn subscriber_write_outside_its_transaction_is_detected() {
    let broken = play(Points::careless_subscriber).await.expect_err("found");
    assert!(
        matches!(broken.rule, Rule::SameAsUndisturbed { .. }),
        "{broken}"
    );
    assert!(broken.seed > 0 && !broken.story.is_empty(), "{broken}");
}
