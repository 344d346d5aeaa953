//! Tests the parsing and validation of DTM's requests.

use prost::Message as _;
use serde_json::{Value, json};

use super::*;

fn saga(field: &str, value: Value) -> Result<Global, Error> {
    let step = json!({"action": "a", "compensate": "c", "data": "1"});
    let mut body =
        json!({"gid": "g", "trans_type": "saga", "steps": [step, step, step], "payloads": null});
    body[field] = value;
    Global::from_json(body.to_string().as_bytes())
}

fn ordered(orders: &str) -> Value {
    format!(r#"{{"concurrent": true, "orders": {orders}}}"#).into()
}

#[test]
fn steps_are_sorted_after_their_dependencies_and_keep_their_ids() {
    let steps = saga("custom_data", ordered(r#"{"0": [2, 1, 2], "1": null}"#))
        .unwrap()
        .steps;
    let found: Vec<_> = steps
        .iter()
        .map(|step| (&*step.branch.id, &step.after[..]))
        .collect();
    assert_eq!(found, [("02", &[][..]), ("03", &[]), ("01", &[0, 1])]);
}

#[test]
fn invalid_request_error_names_the_problem() {
    for (field, value, words) in [
        ("gid", json!(";"), "gid must have 1 to 128"),
        ("gid", json!("订".repeat(129)), "gid must have 1 to 128"),
        ("trans_type", json!("at"), "trans_type is 'at'"),
        ("payloads", json!(["1"]), "3 steps and 1 payloads"),
        ("payloads", json!([{"amount": 1}]), "expected a string"),
        ("custom_data", json!("{"), "custom_data cannot be read"),
        (
            "custom_data",
            ordered(r#"{"1": [2], "2": [1]}"#),
            "order of step 1",
        ),
        ("custom_data", ordered(r#"{"0": [3]}"#), "order of step 0"),
        ("custom_data", ordered(r#"{"3": [0]}"#), "order of step 3"),
        (
            "branch_headers",
            json!({"x": "1\r\ny: 2"}),
            "'x' in branch_headers",
        ),
    ] {
        let error = saga(field, value).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn result_keywords_in_an_error_message_do_not_change_how_it_is_classified() {
    let text = || "gid FAILURE-ONGOING".to_owned();
    for (error, verdict) in [
        (Error::Failure(text()), Verdict::Failure),
        (Error::Ongoing(text()), Verdict::Ongoing),
        (Error::Invalid(text()), Verdict::Unknown),
        (Error::Unknown(text()), Verdict::Unknown),
    ] {
        let (status, body) = error.to_http();
        assert_eq!(Verdict::of_http(status, &body.to_string()), verdict);
        assert_eq!(Verdict::of_grpc(&error.into()), verdict);
    }
}

#[test]
fn stored_options_branches_and_digest_keep_their_encoding() {
    let global = saga("branch_headers", json!({"k": "v", "Host": "h"})).unwrap();
    let options = kept::Options {
        request_timeout_ms: 3000,
        retry_interval_ms: 1,
        retry_limit: 2,
        delay_ms: 3,
        ..global.options.clone()
    };
    assert_eq!(
        options.encode_to_vec(),
        b"\n\x06\n\x01k\x12\x01v\x10\xb8\x17\x18\x01 \x02(\xb8\x91\x020\x03"
    );
    let branch = kept::Branch {
        status: "s".to_owned(),
        ..global.steps[0].branch.clone()
    };
    assert_eq!(
        branch.encode_to_vec(),
        b"\n\x0201\x12\x01a\x1a\x01c\"\x011*\x06action2\x01s"
    );
    assert_eq!(global.content(), 0x8b8c_235e_166d_3fca);
}
