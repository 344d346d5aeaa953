//! Runs random programs directly, under an XID that commits, and under one that rolls back.
//!
//! A program that differs is shrunk, and printed with its seed.

mod generate;

use accede_proto::{Xid, v1::Status};
use anyhow::{Result, ensure};

use self::generate::{Program, Request};
use super::service::{Service, seeds};
use crate::{client::Client, fixture::Proxy};

const TABLES: &str = "SELECT concat_ws(' ', ARRAY(SELECT t FROM t ORDER BY t),
    ARRAY(SELECT child FROM child ORDER BY child), to_regclass('made'))";

/// The connection that goes through the second proxy, unless it happens to be the holder.
const RELAYED: usize = 2;

/// Shrinking takes seconds, so the test stops after this many failures.
const MOST_REPORTS: usize = 8;

struct Bench {
    s: Service,
    replica: Proxy,
}

/// What a client can tell from a response, apart from warnings and how far a failed statement got.
async fn ask(client: &mut Client, request: &Request) -> Result<String> {
    let answer = request.queue(client).answer().await?;
    let answer = answer.replace("notice 25P01, ", "");
    // In a failed transaction, the database looks a statement up before it refuses to run it.
    let answer = answer.replace("error 26000, failed", "error 25P02, failed");
    // It also finds a missing table before it finds that the statement's name is taken.
    let answer = match request {
        Request::Parse(..) => answer.replace("error 42P01", "error 42P05"),
        _ => answer,
    };
    let messages = match answer.contains("error") {
        true => String::new(),
        false => client.messages.replace('N', ""),
    };
    // A failed transaction can read no value, so it does not matter when its settings end.
    let reported = match answer.ends_with("failed") {
        true => ["", ""],
        false => ["TimeZone", "application_name"].map(|name| client.parameters[name].as_str()),
    };
    Ok(format!("{answer} [{messages} {reported:?}]"))
}

impl Bench {
    /// Runs the program without a proxy. Returns the answers, and the tables.
    ///
    /// A step moves to the previous connection while that one keeps the turn.
    async fn run_directly(&mut self, program: &mut Program) -> Result<(Vec<String>, String)> {
        self.s.reset().await?;
        let (mut clients, mut answers) = (Vec::new(), Vec::new());
        for _ in 0..program.connections {
            clients.push(self.s.database.client().await?);
        }
        let (mut keeps_turn, mut has_failed) = (None, false);
        for (connection, request) in program.steps() {
            *connection = keeps_turn.unwrap_or(*connection);
            if has_failed && let Request::Parse(name, _) = request {
                // The proxy may refuse it for another reason, or only when it is executed.
                *request = Request::Close(name.clone());
            }
            if has_failed && request.may_commit_first() {
                // A COMMIT of lost writes would end the program, by dooming its global transaction.
                *request = Request::Finish("ROLLBACK");
            }
            let answer = ask(&mut clients[*connection], request).await?;
            has_failed = answer.contains("failed [");
            if answer.contains("idle [") {
                keeps_turn = None;
            } else if !request.only_reads() || answer.contains("error") {
                keeps_turn = Some(*connection);
            }
            answers.push(answer);
        }
        Ok((answers, self.s.direct.value(TABLES).await?))
    }

    /// Describes the first difference, if any.
    async fn compare(&mut self, program: &mut Program, commits: bool) -> Result<Option<String>> {
        let (answers, tables) = self.run_directly(program).await?;
        self.s.reset().await?;
        let xid = self.s.f.begin().await?;
        let result = self
            .run_held(program, &answers, xid, commits.then_some(&tables))
            .await;
        self.s.f.decide(xid, false).await?;
        self.s.f.ended(xid).await?;
        Ok(result.err().map(|error| format!("{error:#}")))
    }

    /// Commits if `committed` gives the tables to expect, and otherwise rolls back.
    async fn run_held(
        &mut self,
        program: &Program,
        answers: &[String],
        xid: Xid,
        committed: Option<&String>,
    ) -> Result<()> {
        let before = self.s.direct.value(TABLES).await?;
        let has_failed = answers.iter().any(|answer| answer.contains("error 2350"));
        let (mut clients, mut answers) = (Vec::new(), answers.iter());
        for number in 0..program.connections {
            let proxy = if number == RELAYED {
                &self.replica
            } else {
                &self.s.proxy
            };
            clients.push(proxy.app().await?);
        }
        let mut play = async |clients: &mut [Client], steps: &[(usize, Request)]| -> Result<bool> {
            for ((connection, request), expected) in steps.iter().zip(&mut answers) {
                let client = &mut clients[*connection];
                let found = ask(client, request).await?;
                if found.contains("error 0A000") && client.error.contains("isolation") {
                    return Ok(false);
                }
                let error = &client.error;
                ensure!(
                    found == *expected,
                    "{connection}: {request:?}\n  directly: {expected}\n  held:     {found}\n  last error: {error}"
                );
                // A local commit that fails on a deferred constraint may doom the transaction.
                let may_be_doomed = found.contains("error 2350") && found.contains("idle [");
                if may_be_doomed && client.run("SELECT").await?.contains("error 40000") {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        play(&mut clients, &program.before).await?;
        for client in &mut clients {
            client.set(xid).await?;
        }
        let is_accepted = play(&mut clients, &program.inside).await?;
        let mut expected = committed.filter(|_| is_accepted);
        if expected.is_none() {
            self.s.f.roll_back(xid).await?;
        } else if self.s.f.commit(xid).await? != Status::Committed {
            // Unless the program has repeated that commit's writes, the global commit fails.
            let reason = self.s.f.outcome(xid).await?.reason.unwrap_or_default();
            ensure!(
                has_failed && reason.detail.contains("(error 2350"),
                "{reason:?}"
            );
            expected = None;
        }
        let (expected, found) = (
            expected.unwrap_or(&before),
            self.s.direct.value(TABLES).await?,
        );
        ensure!(found == *expected, "the tables are {found}, not {expected}");
        if is_accepted {
            for client in &mut clients {
                client.ok(&["SET accede.xid = ''"]).await?;
            }
            play(&mut clients, &program.after).await?;
        }
        Ok(())
    }

    /// Leaves out every step that the failure does not need, first many at a time.
    async fn shrink(
        &mut self,
        mut program: Program,
        commits: bool,
        mut failure: String,
    ) -> Result<String> {
        for count in [16, 4, 1, 1] {
            for first in (0..program.steps().count()).step_by(count).rev() {
                for mut shorter in program.shortened(first..first + count) {
                    if let Some(found) = self.compare(&mut shorter, commits).await? {
                        (program, failure) = (shorter, found);
                        break;
                    }
                }
            }
        }
        Ok(format!("{program}{failure}"))
    }
}

#[tokio::test]
async fn random_programs_give_the_same_answers_and_tables_as_without_an_xid() -> Result<()> {
    let flags = ["--lock-wait", "10s", "--reads", "wait"];
    let s = Service::new(&flags).await?;
    let replica = s.f.held_proxy(&s.database.url, &flags).await?;
    let mut bench = Bench { s, replica };
    let mut failed = Vec::new();
    for seed in seeds(25, 1_000) {
        bench
            .s
            .database
            .allow_postponed_commits(seed % 2 == 0)
            .await?;
        for commits in [true, false] {
            let mut program = Program::random(seed);
            if let Some(failure) = bench.compare(&mut program, commits).await? {
                println!("ACCEDE_TEST_SEED={seed}, commits: {commits}\n{failure}");
                let report = bench.shrink(program, commits, failure).await?;
                println!("shrunk:\n{report}\n");
                failed.push(seed);
                break;
            }
        }
        ensure!(failed.len() < MOST_REPORTS, "these seeds fail: {failed:?}");
    }
    ensure!(failed.is_empty(), "these seeds fail: {failed:?}");
    Ok(())
}
