//! Runs random programs directly, under an XID that commits, and under one that rolls back.
//!
//! A program that differs is shrunk, and printed with its seed.

mod generate;

use accede_proto::{Xid, v1::Status};
use anyhow::{Result, ensure};

use self::generate::{Program, Request};
use super::service::{CONFLICT, REPEAT, Service, seeds};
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
    let messages = if answer.contains("error") {
        String::new()
    } else {
        client.messages.replace('N', "")
    };
    // A failed transaction can read no value, so it does not matter when its settings end.
    let reported = if answer.ends_with("failed") {
        ["", ""]
    } else {
        ["TimeZone", "application_name"].map(|name| client.parameters[name].as_str())
    };
    Ok(format!("{answer} [{messages} {reported:?}]"))
}

impl Bench {
    /// Runs the program without a proxy. Returns the answers, and the tables.
    async fn run_directly(&mut self, program: &mut Program) -> Result<(Vec<String>, String)> {
        loop {
            if let Some(answers) = self.adjust(program).await? {
                return Ok((answers, self.s.direct.value(TABLES).await?));
            }
        }
    }

    /// Runs the program directly, and changes what a held session cannot run alike:
    ///
    /// - A step moves to the previous connection while that one keeps the turn.
    /// - A step that loses writes would end the program, by dooming its global transaction. It
    ///   becomes a conflict, which does not. Then this returns `None`, and the program must start over.
    async fn adjust(&mut self, program: &mut Program) -> Result<Option<Vec<String>>> {
        self.s.reset().await?;
        let (mut clients, mut answers) = (Vec::new(), Vec::new());
        for _ in 0..program.connections {
            clients.push(self.s.database.client().await?);
        }
        let (mut keeps_turn, mut has_failed, mut has_written) = (None, false, false);
        for (connection, request) in program.steps() {
            *connection = keeps_turn.unwrap_or(*connection);
            if has_failed && let Request::Parse(name, _) = request {
                // The proxy may refuse it for another reason, or only when it is executed.
                *request = Request::Close(name.clone());
            }
            if has_failed && request.may_commit_first() {
                // The proxy refuses a COMMIT after a failure has rolled back writes.
                *request = Request::Finish("ROLLBACK");
            }
            let answer = ask(&mut clients[*connection], request).await?;
            let is_conflict = answer.contains("error 40001");
            let fails = answer.contains("error") && !is_conflict;
            let has_ended = answer.contains("ROLLBACK");
            has_written |= request.may_write();
            let loses_writes = if has_failed {
                // The rest of the request runs in a new local transaction, or after a savepoint.
                has_ended && request.is_several()
            } else {
                fails || has_ended && !request.only_leaves_savepoints()
            };
            if has_written && loses_writes {
                *request = if has_failed {
                    Request::Finish("ROLLBACK")
                } else {
                    Request::Query(vec![CONFLICT.to_owned()])
                };
                return Ok(None);
            }
            has_failed = answer.contains("failed [");
            if answer.contains("idle [") {
                (keeps_turn, has_written) = (None, false);
            } else if !request.only_reads() || answer.contains("error") {
                keeps_turn = Some(*connection);
            }
            answers.push(answer);
        }
        Ok(Some(answers))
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
        let (mut clients, mut answers) = (Vec::new(), answers.iter());
        for number in 0..program.connections {
            let proxy = if number == RELAYED {
                &self.replica
            } else {
                &self.s.proxy
            };
            clients.push(proxy.marked_app().await?);
        }
        let f = &self.s.f;
        let mut play = async |clients: &mut [Client], steps: &[(usize, Request)]| -> Result<bool> {
            for ((connection, request), expected) in steps.iter().zip(&mut answers) {
                let client = &mut clients[*connection];
                let found = ask(client, request).await?;
                // Above READ COMMITTED, a stronger level is refused, and a conflict is final.
                let is_refused =
                    found.contains("error 0A000") && client.error.contains("isolation");
                let is_final = found.contains("error 40000") && {
                    f.ended(xid).await?;
                    f.outcome(xid).await?.retryable
                };
                if is_refused || is_final {
                    return Ok(false);
                }
                let error = &client.error;
                ensure!(
                    found == *expected,
                    "{connection}: {request:?}\n  directly: {expected}\n  held:     {found}\n  last error: {error}"
                );
            }
            Ok(true)
        };
        play(&mut clients, &program.before).await?;
        for client in &mut clients {
            client.set(xid).await?;
        }
        let is_accepted = play(&mut clients, &program.inside).await?;
        let expected = committed.filter(|_| is_accepted);
        if expected.is_some() {
            // On new connections, so that the program's own keep their state.
            for proxy in [&self.s.proxy, &self.replica] {
                proxy.app_in(xid).await?.run(REPEAT).await?;
            }
        }
        if expected.is_none() {
            self.s.f.roll_back(xid).await?;
        } else if self.s.f.commit(xid).await? != Status::Committed {
            let reason = self.s.f.outcome(xid).await?.reason.unwrap_or_default();
            ensure!(
                reason.detail.contains("retrying the local one"),
                "{reason:?}"
            );
            return Ok(());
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
    let flags = ["--lock-wait", "10s"];
    let s = Service::new(&flags).await?;
    let replica = s.f.held_proxy(&s.database.url, &flags).await?;
    let mut bench = Bench { s, replica };
    let mut failed = Vec::new();
    for seed in seeds(10, 1_000) {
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
