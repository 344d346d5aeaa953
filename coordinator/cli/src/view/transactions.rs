//! Formats the output of `accede tx list`.

mod detail;

use accede_proto::v1::{ListTransactionsResponse, TransactionSummary};
use comfy_table::Cell;
use serde::Serialize;

use super::{
    decision_word, message::MessageView, mode_word, reason_word, roll_back_sentence, status_word,
    xid,
};
use crate::{
    output::{Output, status_cell, trimmed},
    text,
};

pub(crate) use detail::DetailView;

/// What `accede tx list --json` prints.
#[derive(Debug, Serialize)]
pub(crate) struct ListView {
    transactions: Vec<SummaryView>,
    more: bool,
}

#[derive(Debug, Serialize)]
struct SummaryView {
    xid: String,
    name: String,
    status: &'static str,
    decision: Option<&'static str>,
    roll_back_reason: Option<&'static str>,
    roll_back_detail: Option<String>,
    age_ms: u64,
    remaining_ms: u64,
    branch_count: u32,
    unfinished_branches: u32,
    modes: Vec<&'static str>,
    began_wall_ms: u64,
    /// Set only if the transaction delivers a message.
    message: Option<MessageView>,
    #[serde(skip)]
    sentence: Option<String>,
    #[serde(skip)]
    is_held: bool,
}

impl From<TransactionSummary> for SummaryView {
    fn from(summary: TransactionSummary) -> Self {
        let (status, decision) = (summary.status(), summary.decision());
        let reason = summary.reason.as_ref();
        Self {
            xid: xid(summary.xid),
            status: status_word(status),
            decision: decision_word(decision),
            roll_back_reason: reason.map(reason_word),
            roll_back_detail: reason.map(|r| r.detail.clone()).filter(|d| !d.is_empty()),
            sentence: reason.map(roll_back_sentence),
            age_ms: summary.age_ms,
            remaining_ms: summary.remaining_ms,
            branch_count: summary.branches,
            unfinished_branches: summary.unfinished_branches,
            modes: summary.modes().map(mode_word).collect(),
            is_held: summary.held,
            began_wall_ms: summary.began_wall_ms,
            message: summary.message.map(MessageView::from),
            name: summary.name,
        }
    }
}

impl From<ListTransactionsResponse> for ListView {
    fn from(list: ListTransactionsResponse) -> Self {
        Self {
            transactions: list
                .transactions
                .into_iter()
                .map(SummaryView::from)
                .collect(),
            more: list.more,
        }
    }
}

impl ListView {
    /// Formats the transactions as a table.
    pub(crate) fn to_text(&self, output: Output) -> String {
        if self.transactions.is_empty() {
            return "No transaction matches.".to_owned();
        }
        let mut table = output.table(&[
            "xid",
            "status",
            "age",
            "branches",
            "modes",
            "name",
            "rolled back because",
        ]);
        for summary in &self.transactions {
            let modes = summary.modes.iter().map(|&mode| match mode {
                "XA" if summary.is_held => "held",
                _ => mode,
            });
            table.add_row([
                Cell::new(&summary.xid),
                status_cell(summary.status),
                Cell::new(text::duration(summary.age_ms)),
                Cell::new(branches(summary)),
                Cell::new(Vec::from_iter(modes).join(", ")),
                Cell::new(name(summary)),
                Cell::new(summary.sentence.as_deref().unwrap_or_default()),
            ]);
        }
        let mut text = trimmed(&table);
        if self.more {
            text.push_str("\n\nMore transactions match: raise --limit, or narrow with --status and --older-than.");
        }
        text
    }
}

/// Returns a transaction's display name. For a message, that is its topic, its key and the
/// subscriptions that have not received it.
fn name(summary: &SummaryView) -> String {
    let message = summary.message.as_ref();
    message.map_or_else(|| summary.name.clone(), MessageView::to_text)
}

fn branches(summary: &SummaryView) -> String {
    match summary.unfinished_branches {
        0 => summary.branch_count.to_string(),
        open => format!("{} ({open} unfinished)", summary.branch_count),
    }
}

#[cfg(test)]
mod tests {
    use accede_proto::v1::{
        BranchDetail, Decision, MessageSummary, Mode, PhaseTwoProblem, RepairRecord, RepairVerb,
        RollBackReason, Status, TransactionDetail, WaitingRequest, roll_back_reason,
    };

    use super::*;

    const PLAIN: Output = Output {
        json: false,
        colour: false,
    };

    fn detail() -> TransactionDetail {
        TransactionDetail {
            summary: Some(TransactionSummary {
                xid: 0x1f,
                name: "place-order".to_owned(),
                status: Status::Stuck.into(),
                decision: Decision::RollBack.into(),
                reason: Some(RollBackReason {
                    code: roll_back_reason::Code::TimedOut.into(),
                    detail: String::new(),
                }),
                age_ms: 61_000,
                branches: 2,
                unfinished_branches: 1,
                began_wall_ms: 1_795_228_853_000,
                remaining_ms: 0,
                modes: vec![Mode::At.into(), Mode::Tcc.into()],
                message: None,
                held: false,
            }),
            branches: vec![BranchDetail {
                payload_bytes: 17,
                step: "flight".to_owned(),
                direction: "compensate".to_owned(),
                branch: 1,
                resource: "stock-db".to_owned(),
                mode: Mode::At.into(),
                status: "stuck".to_owned(),
                row_locks: 3,
                attempt: 4,
                problem: Some(PhaseTwoProblem {
                    reason: "a row was changed".to_owned(),
                    ..Default::default()
                }),
                agent: "stock@host-3".to_owned(),
                ..Default::default()
            }],
            waiting: vec![WaitingRequest {
                resource: "order-db".to_owned(),
                row_locks: 1,
                blocked_by: vec![0x2a],
                waiting_for_ms: 1_000,
                gives_up_in_ms: 9_000,
            }],
            repairs: vec![RepairRecord {
                branch: 1,
                verb: RepairVerb::Retry.into(),
                by: "ann".to_owned(),
                reason: "disk replaced".to_owned(),
                wall_ms: 1_795_228_853_000,
            }],
            parent: 0x10,
            commit_waiting: false,
            worker: 12,
            database_waits: None,
        }
    }

    #[test]
    fn transaction_detail_includes_branches_waits_and_repairs() {
        let mut view = DetailView::from(detail());
        view.client = "orders\n at 10.0.0.7".to_owned();
        let text = view.to_text(PLAIN);
        for part in [
            "000000000000001f",
            "stuck",
            "it timed out before it was decided",
            "1 min 1 s ago",
            "stock@host-3",
            "a row was changed",
            "000000000000002a",
            "ann",
            "disk replaced",
            "0000000000000010",
            "17 B",
            r"orders\n at 10.0.0.7",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let json = serde_json::to_value(&view).expect("serializable");
        assert_eq!(json["xid"], "000000000000001f");
        assert_eq!(json["roll_back_reason"], "timed-out");
        assert_eq!(json["branches"][0]["mode"], "AT");
        assert_eq!(json["branches"][0]["payload_bytes"], 17);
        assert_eq!(json["modes"][1], "TCC");
        assert_eq!(json["repairs"][0]["verb"], "retry");
        assert_eq!(json["waiting"][0]["blocked_by"][0], "000000000000002a");
    }

    #[test]
    fn message_is_named_by_topic_key_and_subscriptions() {
        let summary = TransactionSummary {
            name: "order.placed".to_owned(),
            message: Some(MessageSummary {
                topic: "order.placed".to_owned(),
                key: Some("17".to_owned()),
                subscriptions: vec!["stock.reserve".to_owned()],
                message_id: vec![0xab; 16].into(),
            }),
            ..Default::default()
        };
        let view = DetailView::from(TransactionDetail {
            summary: Some(summary),
            ..Default::default()
        });
        let text = view.to_text(PLAIN);
        for part in ["order.placed, key 17, for stock.reserve", "abababab"] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let json = serde_json::to_value(&view).expect("serializable");
        assert_eq!(json["message"]["key"], "17");
    }

    #[test]
    fn held_session_is_called_xa_only_in_json() {
        let mut detail = detail();
        (detail.branches[0].mode, detail.branches[0].held) = (Mode::Xa.into(), true);
        let list = ListView::from(ListTransactionsResponse {
            transactions: vec![TransactionSummary {
                modes: vec![Mode::Xa.into()],
                held: true,
                ..TransactionSummary::default()
            }],
            more: false,
        });
        assert!(list.to_text(PLAIN).contains("held"));
        let view = DetailView::from(detail);
        let text = view.to_text(PLAIN);
        assert!(text.contains("held") && !text.contains("XA"), "{text}");
        let json = serde_json::to_value(&view).expect("serializable");
        assert_eq!(json["branches"][0]["mode"], "XA");
    }

    #[test]
    fn truncated_list_suggests_raising_the_limit() {
        let empty = ListView::from(ListTransactionsResponse::default());
        assert_eq!(empty.to_text(PLAIN), "No transaction matches.");
        let list = ListView::from(ListTransactionsResponse {
            transactions: vec![detail().summary.expect("set above")],
            more: true,
        });
        let text = list.to_text(PLAIN);
        assert!(
            text.contains("2 (1 unfinished)")
                && text.contains("AT, TCC")
                && text.contains("raise --limit"),
            "{text}"
        );
    }
}
