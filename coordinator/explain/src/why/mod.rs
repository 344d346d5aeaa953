//! Implements `accede tx why`, which explains what a transaction is waiting for.
//!
//! The explanation is a pure function of the coordinator's response, so every case has a unit test.

mod branch;
mod repair;
#[cfg(test)]
mod tests;
mod waits;

use accede_proto::v1::{
    BranchDetail, Decision, Mode, Status, TransactionDetail, TransactionSummary, WaitingRequest,
};
use serde::Serialize;

pub use self::repair::{Script, repair_command, repairs, scripts};
use crate::{escape, text, words};

/// Fifty years. A DTM transaction without a timeout reports more remaining time than this.
const NO_TIMEOUT_MS: u64 = 50 * 365 * 86_400_000;

/// The explanation of a transaction's state.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Why {
    /// The XID, in hexadecimal.
    xid: String,
    /// The transaction's status.
    status: &'static str,
    /// The explanation. Each element is one or more sentences.
    pub sentences: Vec<String>,
    /// Suggested commands. Empty if no action is needed.
    actions: Vec<Action>,
}

/// A command that an operator can run, with its effect.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Action {
    /// The exact command line, with `"$USER"` and `"…"` as placeholders.
    command: String,
    /// A description of the command's effect.
    effect: String,
}

impl Why {
    /// Names the client that began the transaction, unless `client` is empty.
    #[must_use]
    pub fn begun_by(mut self, client: &str) -> Self {
        if !client.is_empty() {
            self.add_sentence(format!("The transaction was begun by {client}."));
        }
        self
    }

    /// Formats the explanation as plain text.
    pub fn to_text(&self) -> String {
        let mut text = self.sentences.join("\n");
        if !self.actions.is_empty() {
            text.push_str("\n\nWhat you can do:");
        }
        for action in &self.actions {
            text.push_str(&format!("\n  {}\n      {}", action.command, action.effect));
        }
        text
    }
}

/// Explains a transaction's current state.
pub fn why(detail: &TransactionDetail) -> Why {
    let summary = detail.summary.clone().unwrap_or_default();
    let mut why = Why {
        xid: words::xid(summary.xid),
        status: words::status_word(summary.status()),
        sentences: Vec::new(),
        actions: Vec::new(),
    };
    match summary.status() {
        Status::Active => why.active(&summary, detail),
        Status::Delegated => why.delegated(&summary, detail),
        Status::PreCommitted | Status::Committing | Status::RollingBack | Status::Stuck => {
            why.decided(&summary, detail);
        }
        Status::Committed | Status::RolledBack => why.ended(&summary, detail),
        Status::Unspecified => why.add_sentence(format!(
            "{} has a status that this version of the CLI does not recognize. Use the same \
             version as the coordinator.",
            named(&summary)
        )),
    }
    if let Some(waits) = &detail.database_waits
        && !matches!(summary.status(), Status::Committed | Status::RolledBack)
    {
        why.database_waits(summary.xid, waits);
    }
    why.repaired(detail);
    why
}

impl Why {
    /// Adds a sentence. The whole sentence is escaped, because the names and reasons in it are
    /// untrusted.
    fn add_sentence(&mut self, sentence: impl AsRef<str>) {
        self.sentences
            .push(escape::line(sentence.as_ref()).into_owned());
    }

    /// Adds a quoted block. Every line is indented, so that none can be mistaken for a sentence or
    /// a command.
    fn quote(&mut self, introduction: &str, block: &str) {
        let block = escape::lines(block);
        let lines: Vec<String> = block.lines().map(|line| format!("    {line}")).collect();
        self.sentences
            .push(format!("{introduction}\n{}", lines.join("\n")));
    }

    fn offer(&mut self, command: String, effect: impl AsRef<str>) {
        let effect = escape::line(effect.as_ref()).into_owned();
        let action = Action { command, effect };
        if !self.actions.contains(&action) {
            self.actions.push(action);
        }
    }

    fn active(&mut self, summary: &TransactionSummary, detail: &TransactionDetail) {
        let age = text::duration(summary.age_ms);
        let end = match summary.remaining_ms {
            0 => "has timed out, so it is about to be rolled back".to_owned(),
            NO_TIMEOUT_MS.. => "has no timeout".to_owned(),
            left => format!(
                "will be rolled back in {} unless it is decided first",
                text::duration(left)
            ),
        };
        self.add_sentence(format!(
            "{} is active and undecided. It began {age} ago and {end}.",
            named(summary)
        ));
        if detail.parent != 0 {
            let parent = words::xid(detail.parent);
            self.add_sentence(format!(
                "It is nested in transaction {parent}, which is waiting for it."
            ));
        }
        for waiting in &detail.waiting {
            self.waiting(waiting);
        }
        if detail
            .branches
            .iter()
            .any(|branch| branch.mode() == Mode::Lock)
        {
            self.add_sentence("It is a named lock that is currently held.");
            let effect = "Revokes the lock and rolls back the holder's undecided work under it.";
            return self.offer(format!("accede tx rollback {}", self.xid), effect);
        }
        let mut votes: Vec<String> = Vec::new();
        for kept in of_status(detail, "kept open") {
            self.kept_open(summary, kept, &detail.branches);
            votes.extend((kept.attempt > 0).then(|| branch::name(kept)));
        }
        let (steps, open): (Vec<_>, Vec<_>) =
            of_status(detail, "registered").partition(|branch| branch.direction == "run");
        for step in &steps {
            self.branch(summary, step, &detail.branches);
        }
        let (actions, open): (Vec<_>, Vec<_>) =
            (open.into_iter()).partition(|b| matches!(&*b.direction, "running" | "failed"));
        for action in &actions {
            self.unfinished_action(action);
        }
        if open.is_empty() && steps.len() + actions.len() > 0 {
            return;
        }
        let open: Vec<String> = open.into_iter().map(branch::name).collect();
        if detail.commit_waiting {
            let who = match open.as_slice() {
                [] if votes.is_empty() => "the remaining branches".to_owned(),
                [] => text::list(&votes),
                open => text::list(open),
            };
            let what = if open.is_empty() && !votes.is_empty() {
                "a successful prepare"
            } else {
                "a durable local commit"
            };
            self.add_sentence(format!(
                "A commit was requested. The coordinator is waiting for {who} to report {what}, \
                 and will roll the transaction back if no report arrives in time."
            ));
        } else if !is_blocked(summary, detail) && (votes.is_empty() || !open.is_empty()) {
            self.add_sentence(match open.as_slice() {
                [] if of_status(detail, "kept open").next().is_some() => {
                    "It is up to the application to continue, commit or roll back.".to_owned()
                }
                [] => "Nothing is pending at the coordinator. It is up to the application to \
                 continue, commit or roll back."
                    .to_owned(),
                open => format!(
                    "{} registered but not yet reported a local commit. Apart from that, it \
                     is up to the application to continue, commit or roll back.",
                    subject_with_verb(open)
                ),
            });
        }
    }

    /// Explains a delegated transaction, which only one branch's one-phase commit can decide.
    fn delegated(&mut self, summary: &TransactionSummary, detail: &TransactionDetail) {
        let which = if detail.branches.iter().any(|branch| branch.commits_last) {
            "the branch that commits last"
        } else {
            "its only branch"
        };
        self.add_sentence(format!(
            "{} is delegated: a commit was requested, and {which} was ordered to \
             commit in one phase. The result of that commit decides the transaction. It began \
             {} ago and can no longer be ended by a timeout or a rollback request.",
            named(summary),
            text::duration(summary.age_ms)
        ));
        for branch in detail.branches.iter().filter(|b| branch::is_open(b)) {
            self.branch(summary, branch, &detail.branches);
            if branch.next_attempt_in_ms > 0 {
                let xid = words::xid(summary.xid);
                self.offer(
                    format!("accede tx repair {xid} retry --by \"$USER\" --reason \"…\""),
                    "Retries immediately. Use this after you have fixed the cause.",
                );
            }
        }
    }

    fn waiting(&mut self, waiting: &WaitingRequest) {
        let locks = text::count(waiting.row_locks.into(), "row lock");
        let ahead = waiting.blocked_by.iter().copied();
        let holders: Vec<String> = ahead.filter(|bits| *bits != 0).map(words::xid).collect();
        let behind_local = holders.len() < waiting.blocked_by.len();
        let since = text::duration(waiting.waiting_for_ms);
        let until = text::duration(waiting.gives_up_in_ms);
        let ahead = match holders.as_slice() {
            [] if behind_local => "a local (non-global) transaction is ahead of it".to_owned(),
            [] => "no transaction is ahead of it anymore".to_owned(),
            [one] => format!("transaction {one} is ahead of it"),
            many => format!("transactions {} are ahead of it", text::list(many)),
        };
        let request = match waiting.resource.as_str() {
            words::LOCKS => format!("It has been waiting {since} for the named lock"),
            resource => format!("A request on {resource} has been waiting {since} for {locks}"),
        };
        self.add_sentence(format!(
            "{request}: {ahead} (holding a lock or queued earlier). The request will time out \
             in {until}."
        ));
        for holder in holders {
            self.offer(
                format!("accede tx why {holder}"),
                "Shows what the blocking transaction is waiting for.",
            );
        }
    }

    fn decided(&mut self, summary: &TransactionSummary, detail: &TransactionDetail) {
        let open = detail
            .branches
            .iter()
            .filter(|b| branch::is_open(b))
            .count();
        let left = text::count(open as u64, "branch");
        let word = match summary.status() {
            Status::Stuck => "is stuck and needs manual repair",
            Status::PreCommitted => {
                "is pre-committed: its 3PC branches are being notified of the commit \
                 decision, and will be ordered to commit once all have acknowledged it, or \
                 after a few seconds"
            }
            Status::Committing => "is committing",
            _ => "is rolling back",
        };
        self.add_sentence(format!(
            "{} {word}. {} It began {} ago and has {left} of {} left to finish.",
            named(summary),
            decision(summary),
            text::duration(summary.age_ms),
            summary.branches
        ));
        for branch in detail.branches.iter().filter(|b| branch::is_open(b)) {
            self.branch(summary, branch, &detail.branches);
        }
        self.exceptions(detail);
    }

    fn ended(&mut self, summary: &TransactionSummary, detail: &TransactionDetail) {
        let how = match summary.status() {
            Status::Committed => "committed",
            _ => "rolled back",
        };
        let because = summary.reason.as_ref().map_or_else(String::new, |reason| {
            format!(" because {}", words::roll_back_sentence(reason))
        });
        self.add_sentence(format!(
            "{} has {how}{because}. It has ended and is not waiting for anything.",
            named(summary)
        ));
        self.exceptions(detail);
    }

    /// Reports the branches that an operator accepted, skipped or dropped.
    fn exceptions(&mut self, detail: &TransactionDetail) {
        for branch in of_status(detail, "accepted") {
            let rest = match branch.mode() {
                Mode::At | Mode::Unspecified => {
                    "its rows were kept and its undo record was deleted"
                }
                _ => "it was not undone, and its effect stays",
            };
            let name = branch::name(branch);
            self.add_sentence(format!("An operator accepted {name} as is: {rest}."));
        }
        for branch in of_status(detail, "skipped") {
            let rest = match branch.mode() {
                Mode::Message => "that subscription did not receive the message",
                Mode::Tcc if branch::is_called_by_url(branch) => {
                    "its URL is not called again, so its work must be confirmed or canceled manually"
                }
                _ if !branch.step.is_empty() => {
                    "it was not compensated, so its effect must be undone manually"
                }
                _ => {
                    "the transaction continues without it, and anything it left in its \
                     database must be cleaned up manually"
                }
            };
            let name = branch::name(branch);
            self.add_sentence(format!("An operator skipped {name}: {rest}."));
        }
        for branch in of_status(detail, "dropped") {
            self.add_sentence(format!(
                "An operator removed subscription {} before it received the message.",
                branch.resource
            ));
        }
    }

    fn repaired(&mut self, detail: &TransactionDetail) {
        for record in &detail.repairs {
            self.add_sentence(format!(
                "{}: {} ran `{}` on branch {}: {}",
                text::wall_time(record.wall_ms),
                record.by,
                words::verb_word(record.verb()),
                record.branch,
                record.reason
            ));
        }
    }
}

/// Whether the transaction waits for a lock, at the coordinator or in a database.
fn is_blocked(summary: &TransactionSummary, detail: &TransactionDetail) -> bool {
    let waits = detail.database_waits.iter().flat_map(|all| &all.waits);
    let mut waiters = waits.flat_map(|wait| &wait.waiter);
    !detail.waiting.is_empty() || waiters.any(|waiter| waiter.xid == summary.xid)
}

fn named(summary: &TransactionSummary) -> String {
    let xid = words::xid(summary.xid);
    match (&summary.message, summary.name.as_str()) {
        (Some(message), topic) => {
            let key = message.key.as_ref();
            let key = key.map_or_else(String::new, |key| format!(" with key {key}"));
            format!("Transaction {xid} (a message on topic {topic}{key})")
        }
        (None, "") => format!("Transaction {xid}"),
        (None, name) => format!("Transaction {xid} ({name})"),
    }
}

/// Describes the transaction's decision, which is irreversible, in one sentence.
fn decision(summary: &TransactionSummary) -> String {
    match (summary.decision(), &summary.reason) {
        (Decision::Commit, _) => "The decision is to commit.".to_owned(),
        (Decision::RollBack, Some(reason)) => format!(
            "The decision is to roll back because {}.",
            words::roll_back_sentence(reason)
        ),
        (Decision::RollBack, None) => "The decision is to roll back.".to_owned(),
        (Decision::Unspecified, _) => "The decision is unknown.".to_owned(),
    }
}

fn of_status<'a>(
    detail: &'a TransactionDetail,
    status: &'a str,
) -> impl Iterator<Item = &'a BranchDetail> {
    detail.branches.iter().filter(move |b| b.status == status)
}

/// Builds the start of a sentence: `Branch 1 … has`, or `Branch 1 … and branch 2 … have`.
fn subject_with_verb(branches: &[String]) -> String {
    let verb = if branches.len() == 1 { "has" } else { "have" };
    let list = text::list(branches);
    format!("B{} {verb}", list.strip_prefix('b').unwrap_or(&list))
}
