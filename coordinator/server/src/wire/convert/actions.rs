//! Converts the requests for callback actions.

use accede_core::{ActionDefinition, ActionEnd, AddAction, EndAction, Payload, limits};
use accede_proto::v1::{AddActionRequest, EndActionRequest};

use super::{Checked, at_most, branch, is_json, name, request_id, xid};
use crate::wire::refusal;

/// `callback` checks whether the coordinator may call a URL, given the service's signature.
pub(crate) fn add(
    wire: AddActionRequest,
    callback: impl FnOnce(&str, &str) -> Result<(), String>,
) -> Checked<AddAction> {
    let name = name("action's name", wire.name)?;
    let invalid = |what: &str| Box::new(refusal::invalid(format!("action {name:?} {what}")));
    let url_bytes = wire.url.len();
    at_most(
        "a callback's URL (in bytes)",
        url_bytes,
        limits::MAX_URL_BYTES,
    )?;
    callback(&wire.url, &wire.signature).map_err(|why| invalid(&why))?;
    if !(1..=limits::MAX_TIMEOUT_MS).contains(&wire.timeout_ms) {
        return Err(invalid(&format!(
            "has the timeout_ms {}; set it to how long the work may take, from 1 to {}",
            wire.timeout_ms,
            limits::MAX_TIMEOUT_MS
        )));
    }
    let what = format!("the input of action {name:?}");
    Ok(AddAction {
        xid: xid(wire.xid)?,
        request: request_id(wire.request)?,
        url: wire.url.into(),
        definition: ActionDefinition {
            input: json(&what, &wire.input, limits::MAX_PAYLOAD_BYTES)?,
            name: name.into(),
            confirms: wire.confirms,
            timeout_ms: wire.timeout_ms,
        },
    })
}

pub(crate) fn end(wire: &EndActionRequest) -> Checked<EndAction> {
    let (what, limit) = ("the action's result", limits::MAX_STEP_RESULT_BYTES);
    Ok(EndAction {
        xid: xid(wire.xid)?,
        branch: branch(wire.branch)?,
        end: if wire.failed {
            ActionEnd::Failed
        } else {
            ActionEnd::Succeeded(json(what, &wire.result, limit)?)
        },
    })
}

fn json(what: &str, bytes: &[u8], limit: usize) -> Checked<Payload> {
    at_most(&format!("{what} (in bytes)"), bytes.len(), limit)?;
    if !is_json(bytes) {
        let text = format!("{what} is not JSON; send the UTF-8 of one JSON value, or nothing");
        return Err(refusal::invalid(text).into());
    }
    Ok(bytes.into())
}
