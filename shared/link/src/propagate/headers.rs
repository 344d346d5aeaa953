//! Reads and writes the transaction headers.

use std::time::Duration;

use accede_proto::{PROOF_HEADER, ParseXidError, XID_HEADER, XID_HEADER_SEATA, Xid};
use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::{Code, Status};

use super::proof::{self, Doubt};
use crate::context::{TransactionContext, part::Written};

/// The header that carries the time left before the transaction's deadline, in milliseconds.
pub const DEADLINE_HEADER: &str = "x-accede-deadline-ms";

/// Marks an error response whose transaction must roll back, even if the caller allows its status.
pub const ROLLBACK_ONLY_HEADER: &str = "x-accede-rollback-only";

/// In a response: the XID that the request has joined, by which a caller knows that it arrived.
pub const JOINED_HEADER: &str = "x-accede-joined";

/// Identifies a call that may write, so that it runs only once. The response repeats it.
pub const CALL_HEADER: &str = "x-accede-call";

/// In a response: 1 if the request has written, and 0 if it certainly has not.
pub const WRITTEN_HEADER: &str = "x-accede-written";

/// Marks an error response after a conflict, which a new global transaction may not meet.
pub(super) const CONFLICT_HEADER: &str = "x-accede-conflict";

/// Marks any response after a conflict, so that the caller's `retries` applies if it rolls back.
/// Unlike [`CONFLICT_HEADER`], it never causes that rollback.
pub(super) const RETRYABLE_HEADER: &str = "x-accede-retryable";

/// Is `none` in a request that may have lost its transaction, and so must not pass for an ordinary one.
pub const CONTEXT_HEADER: &str = "x-accede-context";

const XID: HeaderName = HeaderName::from_static(XID_HEADER);
const XID_SEATA: HeaderName = HeaderName::from_static(XID_HEADER_SEATA);
const CALL: HeaderName = HeaderName::from_static(CALL_HEADER);
const MAX_CALL_BYTES: usize = 64;
const DEADLINE: HeaderName = HeaderName::from_static(DEADLINE_HEADER);

/// Why a request's transaction headers were not accepted. Except after [`Unchecked`](Self::Unchecked),
/// the sender must fix them, and a retry does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidHeader {
    /// The value is not an XID.
    #[error(
        "header {header}: {reason}; send the XID of the caller's transaction, or omit the header"
    )]
    Xid {
        /// The name of the header.
        header: &'static str,
        /// Why the value is not an XID.
        reason: ParseXidError,
    },
    /// The value is not ASCII text.
    #[error("header {header} contains bytes that are not ASCII text; send 16 hex digits")]
    NotText {
        /// The name of the header.
        header: &'static str,
    },
    /// The request names two transactions.
    #[error(
        "the request names two transactions, {first} and {second}: a proxy or client added a \
         header that was already set"
    )]
    TwoTransactions {
        /// The first XID.
        first: Xid,
        /// The conflicting XID.
        second: Xid,
    },
    /// The value of the deadline header is not a number.
    #[error(
        "header {DEADLINE_HEADER}: {value:?} is not a number of milliseconds between 0 and 4294967295"
    )]
    Deadline {
        /// The value, truncated to 40 characters.
        value: String,
    },
    /// The id of the call is malformed.
    #[error("header {CALL_HEADER} must have 1 to {MAX_CALL_BYTES} visible ASCII characters")]
    Call,
    /// The request has an XID without its proof.
    #[error(
        "the request names transaction {xid} without a valid {PROOF_HEADER}, so nothing was done; \
         send it through Accede's client, upgrade every service that passes it on, let gateways \
         pass that header, and give all services the same coordinator"
    )]
    Unproved {
        /// The XID that it names.
        xid: Xid,
    },
    /// The coordinator could not be asked about the proof.
    #[error(
        "nothing was done, because the coordinator did not say whether the request may join transaction {xid}"
    )]
    Unchecked {
        /// The XID that it names.
        xid: Xid,
        /// Why there was no answer.
        reason: String,
    },
}

/// Writes the headers for `context`, replacing any conflicting values. Does nothing without a
/// context or inside a saga step, which cannot be joined.
///
/// Use this for clients that cannot use a layer from this module. Call it for each request, because a
/// second request with the same headers counts as a repeat.
pub fn write(headers: &mut HeaderMap, context: Option<TransactionContext>) {
    if let Some(context) = context.filter(|context| !context.is_step() && context.is_inside()) {
        // Nothing reports the response to this call.
        context.note_written(Written::Maybe);
        write_context(headers, context);
        write_call(headers);
    }
}

/// Gives a call its id.
pub(super) fn write_call(headers: &mut HeaderMap) {
    let id = HeaderValue::try_from(format!("{:016x}", rand::random::<u64>()));
    headers.insert(CALL, id.expect("hex digits are legal in a header"));
}

/// The id that the application sees in place of its caller's. It is the hash FNV-1a, because the
/// replicas of a service must agree on it, whichever compiler has built them.
pub(super) fn onward_call(id: &str) -> String {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    format!("{:016x}", id.bytes().fold(0xcbf2_9ce4_8422_2325, step))
}

pub(super) fn read_call(headers: &HeaderMap) -> Result<Option<String>, InvalidHeader> {
    let Some(value) = headers.get(CALL) else {
        return Ok(None);
    };
    let id = value.to_str().unwrap_or_default().trim();
    let is_visible = id.bytes().all(|byte| byte.is_ascii_graphic());
    if is_visible && (1..=MAX_CALL_BYTES).contains(&id.len()) {
        Ok(Some(id.to_owned()))
    } else {
        Err(InvalidHeader::Call)
    }
}

pub(super) fn write_context(headers: &mut HeaderMap, context: TransactionContext) {
    let xid = HeaderValue::try_from(context.xid().to_string())
        .expect("an XID is shown as hex digits, all legal in a header");
    headers.insert(XID, xid);
    proof::write(headers, context.xid());
    // A service that forwards its own request's headers makes a new call.
    headers.remove(CALL);
    if headers
        .get_all(XID_SEATA)
        .iter()
        .any(|value| read_xid(XID_HEADER_SEATA, value) != Ok(context.xid()))
    {
        headers.remove(XID_SEATA);
    }
    match context.remaining() {
        Some(remaining) => {
            let ms = u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX);
            headers.insert(DEADLINE, HeaderValue::from(ms));
        }
        None => {
            headers.remove(DEADLINE);
        }
    }
}

/// Removes the transaction headers from an external request.
pub fn remove(headers: &mut HeaderMap) {
    for name in [XID, XID_SEATA, DEADLINE, CALL] {
        headers.remove(name);
    }
    headers.remove(PROOF_HEADER);
}

/// Reads the context from a request's headers, and checks its proof, which may take a question to
/// the coordinator. Returns `None` if the request is not in a transaction.
///
/// Use this for servers that cannot use a layer from this module.
///
/// # Errors
/// [`InvalidHeader`]. Refuse such a request instead of running it outside its transaction.
pub async fn read(headers: &HeaderMap) -> Result<Option<TransactionContext>, InvalidHeader> {
    if let Some(doubt) = Doubt::about(headers) {
        doubt.settle().await?;
    }
    parse(headers)
}

pub(super) fn named_xid(headers: &HeaderMap) -> Result<Option<Xid>, InvalidHeader> {
    let mut found: Option<Xid> = None;
    for (name, shown) in [(&XID, XID_HEADER), (&XID_SEATA, XID_HEADER_SEATA)] {
        for value in headers.get_all(name) {
            let xid = read_xid(shown, value)?;
            match found {
                Some(first) if first != xid => {
                    return Err(InvalidHeader::TwoTransactions { first, second: xid });
                }
                _ => found = Some(xid),
            }
        }
    }
    Ok(found)
}

/// Like [`read`], but leaves the proof to the caller.
pub(super) fn parse(headers: &HeaderMap) -> Result<Option<TransactionContext>, InvalidHeader> {
    let Some(xid) = named_xid(headers)? else {
        return Ok(None);
    };
    let mut context = TransactionContext::new(xid);
    // If there are several deadlines, the earliest is the safe choice.
    let mut least: Option<u32> = None;
    for value in headers.get_all(DEADLINE) {
        let ms = read_deadline(value)?;
        least = Some(least.map_or(ms, |least| least.min(ms)));
    }
    if let Some(ms) = least {
        context = context.with_remaining(Duration::from_millis(u64::from(ms)));
    }
    Ok(Some(context))
}

pub(super) fn write_lost_context(headers: &mut HeaderMap) {
    headers.insert(CONTEXT_HEADER, HeaderValue::from_static("none"));
}

pub(super) fn has_lost_context(headers: &HeaderMap) -> bool {
    has_value(headers, CONTEXT_HEADER, "none")
}

/// Whether a header has this value. A gateway may have repeated the header, or joined its values.
pub(super) fn has_value(headers: &HeaderMap, name: &str, wanted: &str) -> bool {
    let lines = headers.get_all(name).iter().flat_map(HeaderValue::to_str);
    let mut values = lines.flat_map(|line| line.split(','));
    values.any(|value| value.trim() == wanted)
}

/// The gRPC status in a response's headers or trailers.
pub(super) fn grpc_code(headers: &HeaderMap) -> Option<Code> {
    let status = headers.get(Status::GRPC_STATUS)?;
    Some(Code::from_bytes(status.as_bytes()))
}

fn read_xid(header: &'static str, value: &HeaderValue) -> Result<Xid, InvalidHeader> {
    let text = value
        .to_str()
        .map_err(|_| InvalidHeader::NotText { header })?;
    text.trim()
        .parse()
        .map_err(|reason| InvalidHeader::Xid { header, reason })
}

fn read_deadline(value: &HeaderValue) -> Result<u32, InvalidHeader> {
    let text = value.to_str().unwrap_or("(no text)").trim();
    // `parse` alone would accept a leading plus sign.
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    digits
        .then(|| text.parse().ok())
        .flatten()
        .ok_or_else(|| InvalidHeader::Deadline {
            value: text.chars().take(40).collect(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "000c1f40a2e00001";

    type Pair<'a> = (&'static str, &'a [u8]);

    fn headers(pairs: &[Pair<'_>]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(
                HeaderName::from_static(name),
                HeaderValue::from_bytes(value).expect("legal bytes"),
            );
        }
        map
    }

    #[test]
    fn transaction_headers_round_trip() {
        let context = TransactionContext::new(ID.parse().expect("an XID"))
            .with_remaining(Duration::from_secs(9));
        let mut map = headers(&[("tx_xid", b"0000000000000001"), (XID_HEADER, b"stale")]);
        write(&mut map, Some(context));
        assert_eq!(map.get(XID_HEADER).expect("set"), ID);
        let back = parse(&map).expect("valid").expect("in a transaction");
        assert_eq!(back.xid(), context.xid());
        let remaining = back.remaining().expect("the deadline travels");
        assert!(remaining <= Duration::from_secs(9) && remaining > Duration::from_secs(7));

        write(&mut map, Some(context.xid().into()));
        let back = parse(&map).expect("valid").expect("in a transaction");
        assert_eq!(back.deadline(), None, "an old deadline does not stay");

        let mut untouched = headers(&[]);
        write(&mut untouched, None);
        let step = TransactionContext::of_step(context.xid());
        write(&mut untouched, Some(step));
        assert!(untouched.is_empty());
    }

    #[test]
    fn seata_xid_header_is_accepted() {
        let xid = parse(&headers(&[("tx_xid", ID.as_bytes())])).expect("valid");
        assert_eq!(
            xid.map(|context| context.xid().to_string()),
            Some(ID.into())
        );
        let both = [("tx_xid", ID.as_bytes()), (XID_HEADER, ID.as_bytes())];
        assert!(parse(&headers(&both)).expect("the same twice").is_some());
        // A deadline header is ignored if there is no XID.
        assert_eq!(parse(&headers(&[(DEADLINE_HEADER, b"x")])), Ok(None));
    }

    #[test]
    fn invalid_header_error_names_the_problem() {
        let cases: [(&[Pair<'_>], &str); 7] = [
            (&[(XID_HEADER, b"")], "16 hex digits"),
            (
                &[("tx_xid", b"192.168.0.1:8091:2612341069705662465")],
                "header tx_xid",
            ),
            (&[(XID_HEADER, b"\xff\xfe")], "not ASCII text"),
            (
                &[(XID_HEADER, ID.as_bytes()), ("tx_xid", b"0000000000000001")],
                "two transactions, 000c1f40a2e00001 and 0000000000000001",
            ),
            (
                &[(XID_HEADER, ID.as_bytes()), (DEADLINE_HEADER, b"-1")],
                "\"-1\" is not a number of milliseconds",
            ),
            (
                &[(XID_HEADER, ID.as_bytes()), (DEADLINE_HEADER, b"+5")],
                "not a number of milliseconds",
            ),
            (
                &[
                    (XID_HEADER, ID.as_bytes()),
                    (DEADLINE_HEADER, b"4294967296"),
                ],
                "between 0 and 4294967295",
            ),
        ];
        for (pairs, expected) in cases {
            let error = parse(&headers(pairs)).expect_err("malformed").to_string();
            assert!(error.contains(expected), "{error:?} lacks {expected:?}");
        }
    }
}
