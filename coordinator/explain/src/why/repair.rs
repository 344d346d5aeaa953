//! Determines which repairs apply to a branch, and describes their effects.

use accede_proto::{
    repair_sql,
    v1::{BranchDetail, Decision, Mode, RepairVerb, TransactionSummary},
};

use super::branch::{is_called_by_url, is_seata_branch};
use crate::words;

/// SQL with which an operator can undo a stuck branch by hand.
#[derive(Debug)]
pub struct Script {
    /// What it does.
    pub title: &'static str,
    /// The statements.
    pub sql: String,
    /// What the operator must know before running it.
    pub advice: String,
}

/// Returns the scripts in a branch's `repair_statement`.
pub fn scripts(statement: &str) -> Vec<Script> {
    let script = |title, sql, effect| Script {
        title,
        sql,
        advice: format!(
            "{effect} Run the SQL in one transaction, and then repair with accept. If a statement fails or \
             finds no row, roll back and look at that row. If somebody has run this SQL already, only accept, \
             because new SQL would undo the branch twice. Otherwise retry the branch to get new SQL."
        ),
    };
    let (merging, restoring) = repair_sql::split(statement);
    let merging = merging.map(|sql| {
        script(
            "SQL that undoes the branch and keeps the other writer's changes",
            sql,
            "It takes a number that both have changed for an amount, so correct it if that is an id or a code.",
        )
    });
    let restoring = (!restoring.is_empty()).then(|| {
        script(
            "SQL that restores the rows to their state before the branch",
            restoring.to_owned(),
            "The other writer's changes that are shown above would be lost.",
        )
    });
    merging.into_iter().chain(restoring).collect()
}

/// Returns the repairs that an operator can apply to a branch, each with a description of its
/// effect.
pub fn repairs(summary: &TransactionSummary, branch: &BranchDetail) -> Vec<(RepairVerb, String)> {
    let mut all = Vec::new();
    let mut offer = |verb, effect: &str| all.push((verb, effect.to_owned()));
    if branch.status != "stuck" {
        if branch.waiting_for_agent && branch.status == "finishing" {
            offer(
                RepairVerb::Skip,
                &format!(
                    "Ends the transaction without this branch. Use this only if {} is \
                     permanently gone.",
                    branch.resource
                ),
            );
        } else if is_seata_branch(branch)
            && branch.status == "finishing"
            && branch.problem.is_some()
        {
            offer(RepairVerb::Skip, skipping(branch));
        }
        return all;
    }
    offer(
        RepairVerb::Retry,
        "Retries the branch with a fresh retry budget. Use this after you have fixed the cause.",
    );
    // Only AT checks that the rows are unchanged before undoing them, so `apply`, which overrides
    // that check, is offered only for AT.
    if summary.decision() == Decision::RollBack && has_rows(branch) && !is_seata_branch(branch) {
        offer(
            RepairVerb::Apply,
            "Undoes the branch regardless of what its rows contain now. Later changes to \
             those rows are lost.",
        );
    }
    if summary.decision() == Decision::RollBack {
        offer(RepairVerb::Accept, accepting(branch));
    }
    offer(RepairVerb::Skip, skipping(branch));
    all
}

fn has_rows(branch: &BranchDetail) -> bool {
    matches!(branch.mode(), Mode::At | Mode::Unspecified)
}

fn accepting(branch: &BranchDetail) -> &'static str {
    if has_rows(branch) {
        "Keeps the rows as they are now and deletes the undo record."
    } else if is_called_by_url(branch) {
        "Goes on without calling the URL again, and records the branch as accepted: its effect \
         is meant to stay."
    } else {
        "Keeps the current state. The agent stops trying to undo the branch."
    }
}

fn skipping(branch: &BranchDetail) -> &'static str {
    if has_rows(branch) {
        "Ends the transaction without this branch and leaves its database as it is."
    } else if branch.mode() == Mode::Message {
        "Drops the message for this subscription, which does not receive it."
    } else if is_called_by_url(branch) {
        "Goes on without calling the URL again, and records the branch as skipped: you take \
         care of its effect manually."
    } else {
        "Ends the transaction without this branch. Its agent receives no further orders for it."
    }
}

/// Returns the `accede tx repair` command line for a repair.
pub fn repair_command(
    summary: &TransactionSummary,
    branch: &BranchDetail,
    verb: RepairVerb,
) -> String {
    let verb = words::verb_word(verb);
    format!(
        "accede tx repair {} --branch {} {verb} --by \"$USER\" --reason \"…\"",
        words::xid(summary.xid),
        branch.branch
    )
}
