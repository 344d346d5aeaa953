//! Explains what a branch is waiting for.

use accede_proto::v1::{BranchDetail, Decision, Mode, PhaseTwoProblem, TransactionSummary};

use super::{Why, repair_command, repairs, scripts};
use crate::{escape, text, words};

/// Returns whether the branch has yet to complete phase two.
pub(super) fn is_open(branch: &BranchDetail) -> bool {
    !matches!(
        branch.status.as_str(),
        "finished" | "withdrawn" | "accepted" | "skipped" | "dropped"
    )
}

/// Names a branch, as in `branch 2 on stock-db` or
/// `branch 2 (TCC, 17 B of arguments) on account.freeze`.
pub(super) fn name(branch: &BranchDetail) -> String {
    let arguments = match branch.payload_bytes {
        0 => String::new(),
        bytes => format!(", {} of arguments", text::bytes(bytes.into())),
    };
    let step = match branch.step.as_str() {
        "" => String::new(),
        step => format!(", step {step}"),
    };
    let mode = match branch.mode() {
        Mode::At | Mode::Unspecified => String::new(),
        _ if branch.held => format!(" ({})", words::branch_mode(branch)),
        mode => format!(" ({}{step}{arguments})", words::mode_word(mode)),
    };
    format!("branch {}{mode} on {}", branch.branch, branch.resource)
}

pub(super) fn is_seata_branch(branch: &BranchDetail) -> bool {
    branch.resource.starts_with("seata:")
}

/// Returns whether the coordinator calls the branch's URL directly, without an agent. The resource
/// of a DTM branch ends in `#` and the branch id.
pub(super) fn is_called_by_url(branch: &BranchDetail) -> bool {
    let is_url = |name: &str| {
        let scheme = name
            .split_once("://")
            .map(|(scheme, _)| scheme.to_ascii_lowercase());
        matches!(scheme.as_deref(), Some("http" | "https" | "grpc" | "grpcs"))
    };
    match branch.mode() {
        Mode::Saga | Mode::Tcc | Mode::Xa => {
            is_url(&branch.resource) || branch.resource.contains('#') && !is_seata_branch(branch)
        }
        Mode::Message => is_url(&branch.agent),
        _ => false,
    }
}

/// Returns whether an attempt is in progress. The attempt counter alone is not enough, because it
/// includes completed attempts that ran a step or prepared a branch.
fn has_attempt_in_progress(branch: &BranchDetail) -> bool {
    branch.attempt > 0
        && (matches!(&*branch.status, "finishing" | "kept open") || branch.direction == "run")
}

fn attempt(branch: &BranchDetail) -> String {
    let doing = match branch.direction.as_str() {
        "run" => "is running",
        "compensate" => "is being compensated",
        _ if branch.status == "kept open" => "is being prepared",
        _ => "is being finished",
    };
    let how = match branch.agent.as_str() {
        _ if is_called_by_url(branch) => "is a call from the coordinator to its URL".to_owned(),
        "" => "was sent to an agent".to_owned(),
        agent => format!("was sent to {agent}"),
    };
    format!("{doing}: attempt {} {how}", branch.attempt)
}

/// Describes a saga step that is waiting for its compensation. Steps are compensated one at a time,
/// in reverse order.
fn queued_compensation(step: &BranchDetail, all: &[BranchDetail]) -> String {
    let so_far = match step.direction.as_str() {
        "done" => "is done",
        _ => "did not complete",
    };
    let is_ahead = |other: &&BranchDetail| {
        other.branch > step.branch && other.mode() == Mode::Saga && is_open(other)
    };
    let ahead = match all.iter().rfind(is_ahead) {
        Some(other) if !other.step.is_empty() => format!("that of step {}", other.step),
        Some(other) => format!("that of branch {}", other.branch),
        None => "its turn".to_owned(),
    };
    format!("{so_far}, and its compensation is waiting for {ahead}")
}

impl Why {
    /// Explains an action whose work has not succeeded, in an undecided transaction.
    pub(super) fn unfinished_action(&mut self, action: &BranchDetail) {
        let state = match &*action.direction {
            "failed" => "has failed, so the transaction can only roll back",
            _ => "is still running, or its service has died. A commit needs it to succeed",
        };
        self.add_sentence(format!("The action of {} {state}.", name(action)));
    }

    /// Explains an XA branch that is not yet prepared, in an undecided transaction.
    pub(super) fn kept_open(
        &mut self,
        summary: &TransactionSummary,
        branch: &BranchDetail,
        all: &[BranchDetail],
    ) {
        let name = name(branch);
        if branch.held && branch.attempt > 0 {
            self.branch(summary, branch, all);
        } else if branch.held {
            let holder = match &*branch.agent {
                "" => "a proxy",
                agent => agent,
            };
            let end = if branch.commits_last {
                "It commits last, once all other branches are prepared."
            } else {
                "It is prepared when the commit is requested."
            };
            self.add_sentence(format!(
                "Its {name} is held open by {holder}: it keeps a database session and its \
                 locks, and nobody else sees its writes. {end}"
            ));
        } else if branch.attempt > 0 {
            self.add_sentence(format!(
                "It is waiting for the database to prepare {name}, which was kept open until \
                 another branch joined."
            ));
            self.branch(summary, branch, all);
        } else {
            self.add_sentence(format!(
                "Its {name} is kept open: it is not prepared, and holds a database connection \
                 and its locks until the transaction ends."
            ));
        }
        if branch.waiting_for_agent {
            self.add_sentence(format!(
                "The agent that kept branch {} open is not attached. If its process has ended, \
                 the database has discarded the branch's work, and the transaction cannot commit.",
                branch.branch
            ));
            self.offer(
                format!("accede tx rollback {}", self.xid),
                "Rolls the transaction back without waiting for its timeout.",
            );
        }
    }

    /// Explains an unfinished branch of a decided transaction, or a running saga step.
    pub(super) fn branch(
        &mut self,
        summary: &TransactionSummary,
        branch: &BranchDetail,
        all: &[BranchDetail],
    ) {
        let compensates = branch.direction == "compensate";
        let state = if branch.status == "stuck" && compensates {
            "is stuck in its compensation".to_owned()
        } else if branch.status == "stuck" {
            "is stuck".to_owned()
        } else if branch.status == "pre-committed" {
            "has acknowledged the commit decision and is waiting for the other branches to do \
             so; it may commit on its own"
                .to_owned()
        } else if branch.waiting_for_agent && !branch.application.is_empty() {
            format!(
                "is waiting for an agent: no instance of the application {:?} that serves \
                 this resource is connected, and no other application can finish the branch. \
                 It will resume as soon as one connects",
                branch.application
            )
        } else if branch.waiting_for_agent {
            format!(
                "is waiting for an agent: no process that serves {} is attached to the \
                 coordinator. It will resume as soon as one attaches",
                branch.resource
            )
        } else if branch.next_attempt_in_ms > 0 {
            let next = text::duration(branch.next_attempt_in_ms);
            match branch.attempt {
                0 if branch.mode() == Mode::Message => {
                    format!("will be asked about a half message in {next}")
                }
                0 if branch.mode() == Mode::Tcc => format!(
                    "may still be running in its service, so it will be canceled once the service \
                     reports its end, or else in {next}"
                ),
                _ if compensates => format!("will have its compensation retried in {next}"),
                _ => format!("will be retried in {next}"),
            }
        } else if branch.mode() == Mode::Message
            && has_attempt_in_progress(branch)
            && branch.agent.is_empty()
        {
            "is waiting for its subscriber to finish earlier messages".to_owned()
        } else if is_seata_branch(branch) && branch.direction == "run" && branch.agent.is_empty() {
            "is running in the application, whose engine will report the outcome".to_owned()
        } else if has_attempt_in_progress(branch) {
            attempt(branch)
        } else if !branch.step.is_empty() && summary.decision() == Decision::RollBack {
            queued_compensation(branch, all)
        } else if branch.mode() == Mode::Lock {
            let work = words::xid(branch.held_back_by);
            self.offer(
                format!("accede tx why {work}"),
                "Shows what that transaction is waiting for.",
            );
            format!(
                "keeps the lock until all transactions under it have ended, starting with {work}"
            )
        } else if branch.held_back_by != 0 {
            let earlier = words::xid(branch.held_back_by);
            self.offer(
                format!("accede tx why {earlier}"),
                "Shows what the earlier message is waiting for.",
            );
            format!(
                "is waiting for an earlier message with the same key ({earlier}) to be delivered"
            )
        } else {
            "is waiting for its turn".to_owned()
        };
        let failures = match branch.failures {
            0 => String::new(),
            1 => ", after 1 failed attempt".to_owned(),
            n => format!(", after {n} failed attempts"),
        };
        let name = name(branch);
        let name = name.strip_prefix('b').unwrap_or(&name);
        self.add_sentence(format!("B{name} {state}{failures}."));
        if let Some(problem) = &branch.problem {
            self.problem(problem);
        }
        if branch.waiting_for_agent {
            let missing = match branch.application.as_str() {
                "" => format!("a service that serves {}", branch.resource),
                application => format!("the application {application:?}"),
            };
            self.offer(
                "accede status".to_owned(),
                format!("Lists the attached agents. Start {missing}."),
            );
        }
        for (verb, effect) in repairs(summary, branch) {
            self.offer(repair_command(summary, branch, verb), effect);
        }
    }

    fn problem(&mut self, problem: &PhaseTwoProblem) {
        if problem.kind == accede_proto::waits::UNDO_WAITS {
            self.add_sentence(format!("Right now, {}", full_stop(&problem.reason)));
        } else if !problem.reason.is_empty() {
            self.add_sentence(format!("Last error: {}", full_stop(&problem.reason)));
        }
        if !problem.difference.is_empty() {
            let introduction = "The rows have changed since the branch wrote them:";
            self.quote(introduction, &problem.difference);
        }
        let statement = &problem.repair_statement;
        for script in scripts(statement) {
            self.quote(&format!("{}:", script.title), &script.sql);
            self.add_sentence(script.advice);
        }
        if escape::lines(statement) != statement.as_str() {
            self.add_sentence(
                "Its control characters are shown as escapes. `accede tx show --json` has the \
                 exact statement.",
            );
        }
    }
}

fn full_stop(sentence: &str) -> String {
    let sentence = sentence.trim_end();
    if sentence.ends_with(['.', '!', '?']) {
        sentence.to_owned()
    } else {
        format!("{sentence}.")
    }
}
