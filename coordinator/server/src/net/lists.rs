//! Estimates the memory that a gRPC request's repeated fields will take, before the request is
//! decoded. An empty element takes two bytes on the wire and up to hundreds in memory, so the limit
//! on a request's size is not enough.

use std::sync::LazyLock;

use accede_proto::v1::{FILE_DESCRIPTORS, refusal::Code};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor, MethodDescriptor};
use tonic::Status;

use crate::{limits::DECODED_BYTES, wire::refusal};

/// A request of up to this many bytes cannot exceed the limit on decoded memory, whatever it
/// contains, so it needs no check.
pub(crate) const HARMLESS_BYTES: usize = 16 * 1024;

/// The approximate memory, in bytes, of one decoded element of a repeated field: a message, a
/// string or a number.
const MESSAGE: usize = 128;
const TEXT: usize = 32;
const NUMBER: usize = 8;
const JSON_OBJECT: usize = 512;
const JSON_VALUE: usize = 64;

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(FILE_DESCRIPTORS).expect("the build generates valid descriptors")
});

/// The gRPC method at this path.
pub(crate) fn method(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    let service = DESCRIPTORS.get_service_by_name(service)?;
    service.methods().find(|method| method.name() == name)
}

fn check(decoded: usize, encoded: usize) -> Result<(), Status> {
    if decoded <= DECODED_BYTES + 8 * encoded {
        return Ok(());
    }
    let text = format!(
        "the lists in this request of {encoded} bytes have far more elements than any call \
         accepts; see docs/reference/limits.md"
    );
    Err(refusal::status(&refusal::new(Code::TooLarge, text)))
}

pub(crate) fn check_json(text: &[u8]) -> Result<(), Status> {
    let (mut decoded, mut in_string, mut is_escaped) = (0, false, false);
    for &byte in text {
        match byte {
            _ if std::mem::take(&mut is_escaped) => {}
            b'"' => in_string = !in_string,
            b'\\' => is_escaped = true,
            b'{' if !in_string => decoded += JSON_OBJECT,
            b',' if !in_string => decoded += JSON_VALUE,
            _ => {}
        }
    }
    check(decoded, text.len())
}

pub(crate) fn check_protobuf(path: &str, message: &[u8]) -> Result<(), Status> {
    let mut decoded = 0;
    // Ignore a parse error and keep the estimate so far, because a malformed message costs memory
    // too: the decoder refuses it only after allocating the fields before the error.
    let _ = add_fields(
        method(path).map(|method| method.input()).as_ref(),
        message,
        &mut decoded,
    );
    check(decoded, message.len())
}

/// Adds the estimated size of a message's lists to `decoded`. Without a descriptor, as for DTM's
/// messages, every field counts as an element of a string list.
fn add_fields(
    descriptor: Option<&MessageDescriptor>,
    mut bytes: &[u8],
    decoded: &mut usize,
) -> Option<()> {
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let length = match wire_type {
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut bytes).ok()?).ok()?,
            WireType::Varint => decode_varint(&mut bytes).map(|_| 0).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            // The fields of a protobuf group are counted as fields of the enclosing message.
            WireType::StartGroup | WireType::EndGroup => 0,
        };
        let value;
        (value, bytes) = bytes.split_at_checked(length)?;
        let Some(field) = descriptor.and_then(|descriptor| descriptor.get_field(number)) else {
            *decoded += TEXT;
            continue;
        };
        let size = match field.kind() {
            Kind::Message(inner) => {
                // The recursion ends, because no request type contains itself.
                add_fields(Some(&inner), value, decoded);
                MESSAGE
            }
            Kind::String | Kind::Bytes => TEXT,
            _ => NUMBER * (1 + value.len() / 2),
        };
        *decoded += if field.is_list() || field.is_map() {
            size
        } else {
            0
        };
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use accede_proto::v1::{
        ColumnDelta, EscrowRowLock, RegisterBranch, SagaStepPlan, StartSagaRequest,
    };
    use prost::Message as _;

    use super::*;

    #[test]
    fn largest_valid_requests_pass_but_huge_lists_of_empty_elements_fail() {
        let locks = accede_core::limits::MAX_LOCKS_PER_BRANCH;
        let key = |n: usize| n.to_be_bytes().to_vec().into();
        let escrow = |n| EscrowRowLock {
            row: key(n),
            columns: vec![ColumnDelta {
                column: "count".into(),
                delta: -1,
                ..ColumnDelta::default()
            }],
        };
        let rows = RegisterBranch {
            row_locks: (0..locks).map(key).collect(),
            ..RegisterBranch::default()
        };
        let amounts = RegisterBranch {
            escrow_row_locks: (0..10_000).map(escrow).collect(),
            ..RegisterBranch::default()
        };
        for request in [rows, amounts] {
            check_protobuf("/accede.v1.Branches/Register", &request.encode_to_vec())
                .expect("it passes");
        }
        let saga = StartSagaRequest {
            steps: vec![SagaStepPlan::default(); 100_000],
            ..StartSagaRequest::default()
        };
        assert!(
            check_protobuf("/accede.v1.Transactions/StartSaga", &saga.encode_to_vec()).is_err()
        );
        assert!(check_protobuf("/dtmgimp.Dtm/Submit", &b"\x2a\0".repeat(1_000_000)).is_err());

        let objects = "{},".repeat(100_000);
        assert!(check_json(format!("[{objects}]").as_bytes()).is_err());
        check_json(format!(r#"["\"{objects}"]"#).as_bytes()).expect("a string is not a list");
    }
}
