//! Tests filtering and paging of the transaction list, and the row lock tree.

use anyhow::{Result, ensure};

use crate::shop::{PAY, Shop, listed};

#[tokio::test(flavor = "multi_thread")]
async fn paging_lists_each_matching_transaction_once() -> Result<()> {
    let (shop, mut all) = (Shop::open(&[]).await?, Vec::new());
    for number in 0..240 {
        let tx = shop.begin(["a&b = ü", "other"][number % 2]).await?;
        all.extend((number % 2 == 0).then(|| tx.xid()));
        match number % 3 {
            0 => drop(tx.rollback("no").await?),
            _ => drop(tx.commit().await?),
        }
    }
    for order in ["oldest", "newest"] {
        let (mut next, mut found) = (
            Some(format!("/console/tx?name=%26b+%3D+ü&order={order}")),
            Vec::new(),
        );
        while let Some(path) = next {
            let page = shop.shows(&path, "").await?;
            ensure!(page.contains("Previous page") != found.is_empty());
            found.extend(listed(&page));
            let link = page
                .split("rel=\"next\" href=\"")
                .nth(1)
                .and_then(|rest| rest.split('"').next());
            next = link.map(|link| link.replace("&amp;", "&"));
        }
        ensure!(found == all, "{order}");
        all.reverse();
    }
    for (path, words) in [
        (
            &*format!("/tx?name=+xid%3D{}+", all[0].to_string().to_uppercase()),
            "How it ended",
        ),
        (
            "/tx/?status=rolled_back&older-than=&utm_source=pager",
            "the application requested it",
        ),
        ("/tx", " of 240."),
        ("/cluster", "serving"),
        ("/tx?older-than=5+min", "No transaction matches"),
        ("/tx?older-than=5", "such as 500ms"),
        ("/tx?older-than=5", "name=\"older-than\" value=\"5\""),
        ("/tx?name=%26B+%3D+Ü", "the application requested it"),
        ("/tx/7000000000000001", "check the XID"),
        ("/tx?status=failed", "choose one of: any, open"),
        ("/tx?name=%ff%00", "No transaction matches"),
        ("/tx/123", "Invalid request"),
        ("/tx/7000000000000001", "Not found"),
        ("/nothing", "no such page"),
        ("/", "Nothing needs attention"),
    ] {
        shop.shows(&format!("/console{path}"), words).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn console_shows_what_each_transaction_waits_for() -> Result<()> {
    let shop = Shop::open(&[]).await?;
    let queue = shop.queue("row").await?;
    let xids: Vec<_> = queue.iter().map(|tx| tx.xid()).collect();
    let tree = shop.shows("/console/locks", "3 waiting requests").await?;
    ensure!(listed(&tree) == xids, "{tree}");
    for (xid, depth) in xids.iter().zip([1, 2, 3, 2]) {
        let before = &tree[..tree.find(&xid.to_string()).unwrap()];
        ensure!(
            before.matches("<ul").count() - before.matches("</ul").count() == depth,
            "{tree}"
        );
    }
    ensure!(shop.find("waits-for=local-commit").await? == xids[0]);
    shop.shows(&format!("/console/tx/{}", xids[0]), "blocks 2 requests")
        .await?;

    let tx = shop.begin("refund").await?;
    let xid = tx.xid();
    tx.scope(sqlx::raw_sql(PAY).execute(&shop.accounts)).await?;
    ensure!(
        shop.find("waits-for=application&resource=account-db")
            .await?
            == xid
    );
    shop.agent.shutdown().await;
    tx.commit().await?;
    ensure!(shop.find("waits-for=agent").await? == xid);
    Ok(())
}
