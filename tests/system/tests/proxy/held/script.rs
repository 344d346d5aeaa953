//! Plays the scripts in `cases/`. Each line is a step, optionally followed by `=> ANSWER`.
//!
//! | step | |
//! |---|---|
//! | `a: SQL` | The client `a` runs it. In the extended protocol, `; ` separates a pipeline's statements |
//! | `a queries: SQL` | The same, but always in the simple protocol |
//! | `a tries: SQL` | Runs it in a savepoint, so that its failure spares the global transaction |
//! | `a gives up` | Rolls back after a conflict, which spares it too if the work is repeated |
//! | `a repeats` | Repeats that work, and finds nothing to do |
//! | `a sends: SQL`, `a waits`, `a reads` | The same in parts, with a check that no answer arrives |
//! | `a would wait: SQL` | Checks that it waits for a lock, and cancels it |
//! | `a prepares NAME: SQL`, `a executes NAME: VALUES` | Named statements of the protocol |
//! | `a connects: OPTIONS`, `a cancels`, `a disconnects`, `a is notified` | |
//! | `a was told: WORDS` | The last error's message or hint contains them |
//! | `commit X`, `roll back X`, `outcome X` | Waits until the global transaction has ended |
//! | `request commit X` | Does not wait |
//! | `ids` | The committed ids in the table `t` |
//! | `until: CONDITION` | Waits for a row of `pg_stat_activity` |
//! | `awaited X` | Waits until a search waits for that transaction |
//! | `restart proxy` | With SIGKILL |
//!
//! Clients connect at their first step, and their names say how. `a`, `b` and `c` run under the
//! XID `$X`, `y` under `$Y`, `local` under that value, and `plain` under none.
//! `stranger` has another role, and runs under
//! `$X`. `direct` and the superuser `admin` bypass the proxy. The suffix `@replica` selects a second
//! proxy, `@silent` one that does not report its writes, and `@remote` a proxy of another database.
//!
//! An answer may omit command tags, notices and the status, and may list alternatives with `or`.
//! `?` accepts anything. A step without an answer must not fail.

use std::{collections::HashMap, time::Duration};

use accede_proto::{Xid, v1::Status};
use accede_proxy_wire::postgres::message::{backend, frontend};
use anyhow::{Context as _, Result, bail, ensure};

use super::service::{CONFLICT, Database, REPEAT, ROLE, Service};
use crate::{client::Client, fixture::Proxy};

/// How long a client must hear nothing to count as waiting. It is longer than the 50 ms after which
/// a reader steps aside.
pub(super) const SILENCE: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Simple,
    Extended,
}

impl Protocol {
    pub(super) fn queue<'c>(self, client: &'c mut Client, sql: &str) -> &'c mut Client {
        match self {
            Self::Simple => client.query(sql),
            Self::Extended => client.pipeline(&sql.split("; ").collect::<Vec<_>>()),
        }
    }

    /// Runs statements in a savepoint of a local transaction of their own, and returns their answer.
    pub(super) async fn attempt(self, client: &mut Client, sql: &str) -> Result<String> {
        client.ok(&["BEGIN", "SAVEPOINT attempt"]).await?;
        let answer = self.queue(client, sql).answer().await?;
        if answer.ends_with("failed") {
            client.ok(&["ROLLBACK TO attempt"]).await?;
        }
        client.ok(&["COMMIT"]).await?;
        Ok(answer)
    }
}

/// Whether the answer has the expected parts in their order, and no further row or error.
pub(super) fn matches(answer: &str, expected: &str) -> bool {
    let mut expected = expected.split(", ").peekable();
    let is_essential = |part: &str| {
        ["row", "error", "closed"]
            .iter()
            .any(|p| part.starts_with(p))
    };
    let mut parts = answer.split(", ");
    parts.all(|part| expected.next_if_eq(&part).is_some() || !is_essential(part))
        && expected.next().is_none()
}

pub(super) struct Stage<'a> {
    service: Service,
    flags: &'a [&'a str],
    protocol: Protocol,
    /// The proxies that suffixes select. They start on demand.
    others: HashMap<String, Proxy>,
    clients: HashMap<String, Client>,
    xids: HashMap<String, Xid>,
}

impl<'a> Stage<'a> {
    /// `flags` are those of the service's proxy.
    pub(super) fn new(service: Service, flags: &'a [&'a str], protocol: Protocol) -> Self {
        Self {
            service,
            flags,
            protocol,
            others: HashMap::new(),
            clients: HashMap::new(),
            xids: HashMap::new(),
        }
    }

    /// Plays a script, and returns the answer to its last step.
    pub(super) async fn play(&mut self, script: &str) -> Result<String> {
        let mut answer = String::new();
        let lines = script.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (step, expected) = match line.split_once(" => ") {
                Some((step, expected)) => (step.trim_end(), Some(expected)),
                None => (line, None),
            };
            answer = self.step(step).await.context(line.to_owned())?;
            let is_right = match expected {
                Some("?") => true,
                Some(expected) => expected.split(" or ").any(|one| matches(&answer, one)),
                None => !answer.contains("error") && !answer.contains("closed"),
            };
            let client = step.split([' ', ':']).next();
            let client = client.and_then(|name| self.clients.get(name));
            let error = client.map_or("", |client| &client.error);
            ensure!(is_right, "{line}\n  got: {answer}\n  last error: {error}");
        }
        Ok(answer)
    }

    /// Ends the script's connections and transactions, and empties the tables.
    pub(super) async fn reset(&mut self) -> Result<()> {
        self.clients.clear();
        for (_, xid) in self.xids.drain() {
            self.service.f.decide(xid, false).await?;
            self.service.f.ended(xid).await?;
        }
        self.service.reset().await
    }

    async fn step(&mut self, step: &str) -> Result<String> {
        let (head, text) = step.split_once(": ").unwrap_or((step, ""));
        let words: Vec<&str> = head.split(' ').collect();
        match words[..] {
            ["ids"] => return self.service.direct.ids().await,
            ["until"] => self.service.f.session(text).await?,
            ["awaited", name] => {
                let xid = self.xid(name).await?;
                self.service.f.until_awaited(xid).await?;
            }
            ["restart", "proxy"] => {
                let Service { f, database, .. } = &self.service;
                let next = f.held_proxy(&database.url, self.flags).await?;
                let last = std::mem::replace(&mut self.service.proxy, next);
                last.process.kill()?;
            }
            ["request", "commit", name] => {
                let xid = self.xid(name).await?;
                tokio::spawn(self.service.f.decide(xid, true));
            }
            [verb @ ("commit" | "outcome"), name] | [verb @ "roll", "back", name] => {
                let xid = self.xid(name).await?;
                if verb != "outcome" {
                    self.service.f.decide(xid, verb == "commit").await?;
                }
                return self.outcome(xid).await;
            }
            [name, "connects"] => self.connect(name, text).await?,
            [name, "disconnects"] => drop(self.clients.remove(name)),
            [name, ref action @ ..] => return self.act(name, action, text).await,
            [] => bail!("the step is empty"),
        }
        Ok(String::new())
    }

    async fn act(&mut self, name: &str, action: &[&str], text: &str) -> Result<String> {
        if !self.clients.contains_key(name) {
            self.connect(name, "").await?;
        }
        let mut text = text.to_owned();
        for xid in ["X", "Y"] {
            if text.contains(&format!("${xid}")) {
                text = text.replace(&format!("${xid}"), &self.xid(xid).await?.to_string());
            }
        }
        let client = self.clients.get_mut(name).context("it has connected")?;
        match action {
            [] => return self.protocol.queue(client, &text).answer().await,
            ["queries"] => return client.run(&text).await,
            ["tries"] => return self.protocol.attempt(client, &text).await,
            ["repeats"] => return client.run(REPEAT).await,
            ["gives", "up"] => {
                let answer = self.protocol.queue(client, CONFLICT).answer().await?;
                ensure!(
                    answer == "error 40001, failed",
                    "{answer}: {}",
                    client.error
                );
                return self.protocol.queue(client, "ROLLBACK").answer().await;
            }
            ["reads"] => return client.answer().await,
            ["prepares", name] => {
                let describe = format!("S{name}\0");
                client
                    .parse(name, &text)
                    .message(frontend::DESCRIBE, &describe);
                return client.sync().answer().await;
            }
            ["executes", name] => {
                let values: Vec<&str> = text.split_whitespace().collect();
                return client
                    .bind("", name, &values)
                    .fetch("", 0)
                    .sync()
                    .answer()
                    .await;
            }
            ["is", "notified"] => {
                return client.answer_up_to(&[backend::NOTIFICATION_RESPONSE]).await;
            }
            ["sends"] => self.protocol.queue(client, &text).send().await?,
            ["would", "wait"] => {
                self.protocol.queue(client, &text).send().await?;
                tokio::select! {
                    answer = client.answer() => bail!("it got {}: {}", answer?, client.error),
                    waits = self.service.f.session("wait_event_type = 'Lock'") => waits?,
                }
                client.cancel().await?;
                let answer = client.answer().await?;
                ensure!(answer.contains("error 57014"), "{answer}: {}", client.error);
            }
            ["cancels"] => client.cancel().await?,
            ["waits"] if client.is_silent_for(SILENCE).await => {}
            ["waits"] => bail!("it got {}: {}", client.answer().await?, client.error),
            ["was", "told"] => {
                let told = format!("{} {}", client.error, client.hint);
                ensure!(told.contains(&text), "it was told: {told}");
            }
            _ => bail!("there is no such step"),
        }
        Ok(String::new())
    }

    async fn xid(&mut self, name: &str) -> Result<Xid> {
        if !self.xids.contains_key(name) {
            let xid = self.service.f.begin().await?;
            self.xids.insert(name.to_owned(), xid);
        }
        Ok(self.xids[name])
    }

    /// Describes the end of a transaction, such as `rolled back (retryable)`.
    async fn outcome(&self, xid: Xid) -> Result<String> {
        let status = self.service.f.ended(xid).await?;
        let outcome = self.service.f.outcome(xid).await?;
        let words = match status {
            Status::Committed => "committed",
            Status::RolledBack if outcome.retryable => "rolled back (retryable)",
            Status::RolledBack => "rolled back",
            _ => "stuck",
        };
        let reason = outcome.reason.unwrap_or_default().detail;
        let remedy = reason
            .contains("--commit-last")
            .then_some(", --commit-last");
        Ok(format!("{words}{}", remedy.unwrap_or_default()))
    }

    async fn connect(&mut self, name: &str, options: &str) -> Result<()> {
        let (who, place) = name.split_once('@').unwrap_or((name, ""));
        let Service { f, database, .. } = &self.service;
        if !place.is_empty() && !self.others.contains_key(place) {
            let (url, flags) = match place {
                "replica" => (database.url.clone(), self.flags),
                "silent" => (database.url.clone(), &["--reads", "nowait"][..]),
                _ => (Database::new().await?.url, self.flags),
            };
            let proxy = f.held_proxy(&url, flags).await?;
            self.others.insert(place.to_owned(), proxy);
        }
        let proxy = self.others.get(place).unwrap_or(&self.service.proxy);
        let through = |role| Client::connect_as(role, proxy.port, &proxy.database, options);
        let (mut client, xid) = match who {
            "a" | "b" | "c" => (through(ROLE).await?, Some("X")),
            "y" => (through(ROLE).await?, Some("Y")),
            "stranger" => (through("held_stranger").await?, Some("X")),
            "plain" | "local" => (through(ROLE).await?, None),
            "direct" => (database.client_as(ROLE, options).await?, None),
            "admin" => (database.client_as("postgres", options).await?, None),
            _ => bail!("there is no such client"),
        };
        if let Some(xid) = xid {
            client.set(self.xid(xid).await?).await?;
        } else if who == "local" {
            client.ok(&["SET accede.xid = 'local'"]).await?;
        }
        self.clients.insert(name.to_owned(), client);
        Ok(())
    }
}
