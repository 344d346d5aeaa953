//! Drives headless Chromium through the DevTools protocol. Existing crates generate the whole
//! protocol, which takes minutes to build, and these tests need only a dozen calls.

use std::{path::PathBuf, process::Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use crate::{SOON, until};

const FLAGS: &str = "--headless --remote-debugging-pipe --disable-gpu --disable-quic --no-first-run \
    --disable-background-networking --disable-component-update --disable-sync --disable-dev-shm-usage \
    --hide-scrollbars --no-proxy-server";

/// A browser with one tab, which is killed when dropped.
pub(crate) struct Browser {
    process: Child,
    answers: BufReader<ChildStdout>,
    session: Option<Value>,
    calls: u64,
    /// Errors and warnings of the browser's console.
    pub(crate) complaints: Vec<Value>,
    _profile: TempDir,
}

impl Browser {
    pub(crate) async fn start() -> Result<Self> {
        let profile = tempfile::tempdir()?;
        let mut process = Command::new("sh")
            // Chromium reads calls from file descriptor 3, and responds on descriptor 4.
            .args([
                "-c",
                r#"exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#,
                "sh",
            ])
            .arg(chromium()?)
            .args(FLAGS.split(' '))
            .arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
            // Chromium does not start as root without this flag.
            .args(
                rustix::process::geteuid()
                    .is_root()
                    .then_some("--no-sandbox"),
            )
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .env("TMPDIR", profile.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let answers = BufReader::new(process.stdout.take().unwrap());
        let mut browser = Self {
            process,
            answers,
            session: None,
            calls: 0,
            complaints: Vec::new(),
            _profile: profile,
        };
        let mut tab = browser
            .call("Target.createTarget", json!({"url": "about:blank"}))
            .await?;
        tab["flatten"] = true.into();
        browser.session =
            Some(browser.call("Target.attachToTarget", tab).await?["sessionId"].take());
        for method in ["Log.enable", "Runtime.enable", "Page.bringToFront"] {
            browser.call(method, json!({})).await?;
        }
        browser.look_like(1280, "light").await?;
        Ok(browser)
    }

    pub(crate) async fn call(&mut self, method: &str, params: Value) -> Result<Value> {
        self.calls += 1;
        let mut call = json!({"id": self.calls, "method": method, "params": params});
        if let Some(session) = &self.session {
            call["sessionId"] = session.clone();
        }
        self.process
            .stdin
            .as_mut()
            .unwrap()
            .write_all(format!("{call}\0").as_bytes())
            .await?;
        loop {
            let mut bytes = Vec::new();
            timeout(SOON, self.answers.read_until(0, &mut bytes))
                .await
                .context(method.to_owned())??;
            bytes.pop().context("the browser has ended")?;
            let mut said: Value = serde_json::from_slice(&bytes)?;
            if said["id"] == self.calls {
                ensure!(
                    said["error"].is_null() && said["result"]["exceptionDetails"].is_null(),
                    "{call}: {said}"
                );
                return Ok(said["result"].take());
            }
            let level = said["params"]["entry"]["level"].as_str();
            if said["method"] == "Runtime.exceptionThrown"
                || matches!(level, Some("error" | "warning"))
            {
                self.complaints.push(said);
            }
        }
    }

    pub(crate) async fn run(&mut self, script: &str) -> Result<Value> {
        let call = json!({"expression": script, "returnByValue": true});
        Ok(self.call("Runtime.evaluate", call).await?["result"]["value"].take())
    }

    pub(crate) async fn look_like(&mut self, width: u32, scheme: &str) -> Result<()> {
        let size = json!({"width": width, "height": 400, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", size)
            .await?;
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.call("Emulation.setEmulatedMedia", features)
            .await
            .map(drop)
    }

    pub(crate) async fn open(&mut self, url: &str) -> Result<()> {
        self.call("Page.navigate", json!({"url": url})).await?;
        self.sees("").await
    }

    /// Waits until the page is loaded and shows these words.
    pub(crate) async fn sees(&mut self, words: &str) -> Result<()> {
        until(async || {
            let text = self
                .run("document.readyState == 'complete' && document.body.innerText")
                .await?;
            ensure!(
                text.as_str().is_some_and(|text| text.contains(words)),
                "{words:?} is not in {text}"
            );
            Ok(())
        })
        .await
    }

    /// Types these keys. `\t` is Tab, `\r` is Enter, and `↓` is the down arrow.
    pub(crate) async fn press(&mut self, keys: &str) -> Result<()> {
        for key in keys.chars() {
            let mut event = match key {
                '\t' => json!({"key": "Tab", "windowsVirtualKeyCode": 9}),
                '\r' => json!({"key": "Enter", "windowsVirtualKeyCode": 13, "text": key}),
                '↓' => json!({"key": "ArrowDown", "windowsVirtualKeyCode": 40}),
                _ => json!({"key": key, "text": key}),
            };
            for way in ["keyDown", "keyUp"] {
                event["type"] = way.into();
                self.call("Input.dispatchKeyEvent", event.clone()).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn tab_to(&mut self, selector: &str) -> Result<()> {
        for _ in 0..60 {
            self.press("\t").await?;
            if self
                .run(&format!("document.activeElement.matches({selector:?})"))
                .await?
                == true
            {
                return Ok(());
            }
        }
        bail!("the Tab key does not reach {selector}")
    }

    /// Saves a screenshot of the whole page, if `ACCEDE_TEST_SCREENSHOTS` names a directory.
    pub(crate) async fn screenshot(&mut self, name: &str) -> Result<()> {
        if let Some(folder) = std::env::var_os("ACCEDE_TEST_SCREENSHOTS") {
            let picture = self
                .call(
                    "Page.captureScreenshot",
                    json!({"captureBeyondViewport": true}),
                )
                .await?;
            let picture = BASE64_STANDARD.decode(picture["data"].as_str().unwrap())?;
            std::fs::write(PathBuf::from(folder).join(format!("{name}.png")), picture)?;
        }
        Ok(())
    }
}

fn chromium() -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let names = ["chromium", "chromium-browser", "google-chrome"];
    std::env::split_paths(&path)
        .flat_map(|folder| names.map(|name| folder.join(name)))
        .find(|program| program.is_file())
        .context("there is no Chromium on PATH: ./dev setup installs it")
}
