//! Renders every page on a desktop, in dark mode and on a phone.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::{browser::Browser, shop::Shop};

/// A script that lists a page's contrast, layout and escaping problems.
const FAULTS: &str = r"(() => {
  const faults = [], all = (selector) => [...document.querySelectorAll(selector)];
  const light = (colour) => colour.match(/[\d.]+/g).slice(0, 3).reduce(
    (sum, part, at) => sum + [0.2126, 0.7152, 0.0722][at] * ((part / 255 + 0.055) / 1.055) ** 2.4, 0.05);
  const ground = (element) => {
    const colour = getComputedStyle(element).backgroundColor;
    return colour.startsWith('rgba') ? ground(element.parentElement) : colour;
  };
  for (const element of all('body *').filter((element) => element.innerText)) {
    const ratio = light(getComputedStyle(element).color) / light(ground(element));
    if (Math.max(ratio, 1 / ratio) < 4.5) faults.push('too pale: ' + element.outerHTML);
  }
  if (matchMedia('(prefers-color-scheme: dark)').matches != light(ground(document.body)) < 0.5) faults.push('wrong scheme');
  if (document.documentElement.scrollWidth > innerWidth) faults.push('wider than the window');
  if (all('h1').length != 1) faults.push('not one h1');
  if (all('[data-live] > :not([id])').length) faults.push('a live part without an id');
  if (new Set(all('[id]').map((element) => element.id)).size != all('[id]').length) faults.push('an id twice');
  if (all('img, body script').length || document.body.innerText.includes('\u202e')) faults.push('text became markup');
  return faults;
})()";

/// Checks every console page at each width and color scheme in `looks`. The pages show a
/// transaction, a saga step and a row with the given names.
async fn look_at_all(
    [name, step, row]: [&str; 3],
    looks: &[(&str, u32, &str)],
    keep: bool,
) -> Result<()> {
    let (shop, mut browser) = tokio::try_join!(Shop::open(&[]), Browser::start())?;
    let (stuck, saga) = (shop.stuck(name).await?, shop.saga(step).await?);
    for body in ["17", "no number", "18"] {
        shop.publish("order.placed", body).await?;
    }
    shop.find("waits-for=person&resource=stock.ship").await?;
    let _queue = shop.queue(row).await?;
    if keep && std::env::var_os("ACCEDE_TEST_SCREENSHOTS").is_some() {
        fill_charts(&shop).await?;
    }
    let pages = [
        ("overview", String::new(), name),
        (
            "transactions",
            "/tx?status=open".to_owned(),
            "an earlier message",
        ),
        ("transaction", format!("/tx/{stuck}"), name),
        ("saga", format!("/tx/{saga}"), "/hotel returned 500"),
        ("locks", "/locks".to_owned(), "cancel-order"),
        ("messages", "/messages".to_owned(), "stock.ship"),
        ("participants", "/participants".to_owned(), "shop@"),
        ("cluster", "/cluster".to_owned(), "is a single node"),
        ("settings", "/settings".to_owned(), "flag --segment-bytes"),
    ];
    for (page, path, words) in pages {
        browser.open(&format!("{}/console{path}", shop.url)).await?;
        browser.sees(&words.replace('\u{202e}', "\u{fffd}")).await?;
        for (look, width, scheme) in looks {
            browser.look_like(*width, scheme).await?;
            if keep {
                browser.screenshot(&format!("{page}{look}")).await?;
            }
            let faults = browser.run(FAULTS).await?;
            ensure!(faults == json!([]), "{page}{look}: {faults}");
        }
        let tree = browser
            .call("Accessibility.getFullAXTree", json!({}))
            .await?;
        for node in tree["nodes"].as_array().unwrap() {
            let roles = [
                "link",
                "button",
                "textbox",
                "searchbox",
                "radio",
                "combobox",
                "image",
            ];
            let needs_name = roles.iter().any(|role| node["role"]["value"] == *role);
            ensure!(
                !needs_name || node["name"]["value"] != "",
                "{page}: {node} has no name"
            );
        }
    }
    ensure!(browser.complaints.is_empty(), "{:?}", browser.complaints);
    Ok(())
}

async fn fill_charts(shop: &Shop) -> Result<()> {
    let start = accede_tests::clock::now();
    while start.elapsed() < Duration::from_secs(40) {
        let tx = shop.begin("place-order").await?;
        if rand::random_ratio(1, 50) {
            tx.rollback("sold out").await?;
        } else {
            tx.commit().await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_page_is_readable_in_every_size_and_color_scheme() -> Result<()> {
    let looks = [
        ("", 1280, "light"),
        ("-dark", 1280, "dark"),
        ("-tablet", 768, "dark"),
        ("-phone", 375, "light"),
    ];
    look_at_all(
        ["place-order", "send tickets", "public.stock (7)"],
        &looks,
        true,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn user_supplied_text_is_escaped() -> Result<()> {
    let text = format!(
        "\"'></title></svg><img src=x><script>x()</script>&lt;\u{202e}🛒{}",
        "W".repeat(60)
    );
    look_at_all(
        [&text; 3],
        &[("", 1280, "light"), ("-phone", 320, "light")],
        false,
    )
    .await
}
