//! Checks that parameters and rows keep every value's bytes. An input is a list of choices, from
//! which well-formed packets are written.

use accede_proxy_wire::mysql::{Part, Prepared, answer::Correction, command};
use bytes::Bytes;

use crate::input::Input;

/// A value as it is written; `None` for NULL.
type Value = Option<Vec<u8>>;

/// Types of the binary protocol, with the width of their values if it is fixed.
const TYPES: [(u8, Option<usize>); 14] = [
    (BLOB, None),
    (0x01, Some(1)),
    (0x02, Some(2)),
    (0x03, Some(4)),
    (0x04, Some(4)),
    (0x05, Some(8)),
    (0x08, Some(8)),
    (0x09, Some(4)),
    (0x0d, Some(2)),
    (0x0c, None),
    (0x10, None),
    (0xf6, None),
    (0xfd, None),
    (0xff, None),
];
const BLOB: u8 = 0xfc;

/// The statement's id on the server.
const ID: u32 = 7;

fn any_type(input: &mut Input<'_>) -> (u8, Option<usize>) {
    TYPES[usize::from(input.u8()) % TYPES.len()]
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    match (bytes.len() as u16).to_le_bytes() {
        [short @ ..251, 0] => [&[short], bytes].concat(),
        [low, high] => [&[0xfc, low, high], bytes].concat(),
    }
}

/// Strings are short, or near the length from which their prefix has three bytes.
fn any_value(input: &mut Input<'_>, width: Option<usize>) -> Value {
    let (choice, first) = (usize::from(input.u8()), input.u8());
    let length = width.unwrap_or(choice % 16 + if choice < 192 { 0 } else { 245 });
    let bytes: Vec<u8> = (0..length).map(|n| first.wrapping_add(n as u8)).collect();
    (choice % 5 != 4).then(|| width.map_or(with_length(&bytes), |_| bytes))
}

/// The NULL bitmap, whose first `unused` bits are clear.
fn nulls(values: &[Value], unused: usize) -> Vec<u8> {
    let mut bitmap = vec![0; (unused + values.len()).div_ceil(8)];
    for (bit, value) in (unused..).zip(values) {
        bitmap[bit / 8] |= u8::from(value.is_none()) << (bit % 8);
    }
    bitmap
}

fn concatenated(values: &[Value]) -> Vec<u8> {
    values.iter().flatten().flatten().copied().collect()
}

fn execute(id: u32, types: Option<&[[u8; 2]]>, values: &[Value]) -> Bytes {
    let mut packet = [
        &[command::STMT_EXECUTE],
        &id.to_le_bytes()[..],
        &[0, 1, 0, 0, 0],
    ]
    .concat();
    if !values.is_empty() {
        packet.extend(nulls(values, 0));
        packet.push(types.is_some().into());
        packet.extend(types.unwrap_or_default().as_flattened());
    }
    packet.extend(concatenated(values));
    packet.into()
}

/// Sends the first parameter as long data in two commands, and returns those and its value.
fn send_long_data(input: &mut Input<'_>, statement: &mut Prepared) -> (Vec<Bytes>, Vec<u8>) {
    let head = [
        &[command::STMT_SEND_LONG_DATA],
        &ID.to_le_bytes()[..],
        &[0, 0],
    ]
    .concat();
    let pieces = [(); 2].map(|()| any_value(input, None).unwrap_or_default());
    let value = with_length(&pieces.concat());
    let commands = pieces.map(|piece| Bytes::from([&head[..], &piece].concat()));
    for command in &commands {
        statement.hold(Some(command.clone()));
    }
    (commands.into(), value)
}

/// Each execution of a statement goes to the agent, to the server or nowhere. Whichever gets it
/// must see the client's values and latest types, although the client sends types only once.
pub(super) fn check_executions(mut input: Input<'_>) {
    let count = input.u8() % 20;
    let mut statement = Prepared::new(Bytes::new(), count.into());
    let (mut types, mut widths, mut types_on_server) = (Vec::new(), Vec::new(), Vec::new());
    while !input.is_empty() {
        let choice = input.u8();
        let binds = choice & 4 != 0 || types.is_empty();
        if binds {
            let (flags, kinds) = (choice & 0x80, (0..count).map(|_| any_type(&mut input)));
            (types, widths) = kinds.map(|(kind, width)| ([kind, flags], width)).unzip();
        }
        let values = widths.iter().map(|&width| any_value(&mut input, width));
        let mut values: Vec<Value> = values.collect();
        let (mut sent, mut commands) = (values.clone(), Vec::new());
        if choice & 8 != 0 && types.first().is_some_and(|kind| kind[0] == BLOB) {
            let (long_data, value) = send_long_data(&mut input, &mut statement);
            (commands, values[0], sent[0]) = (long_data, Some(value), Some(Vec::new()));
        }
        let id = if choice & 16 == 0 { ID } else { u32::MAX };
        let request = execute(id, binds.then_some(&types[..]), &sent);
        match choice & 3 {
            0 => {
                let values = values.into_iter().map(|value| value.map(Bytes::from));
                let expected = types.iter().copied().zip(values).collect();
                assert_eq!(statement.parameters(&request), Ok(expected));
                statement.skip(&request);
            }
            1 => statement.skip(&request),
            _ => {
                let mut found = statement.for_server(ID, &request).expect("well formed");
                let last = found.pop().expect("the execution comes last");
                assert_eq!(found, commands);
                if last == execute(ID, Some(&types), &sent) {
                    types_on_server.clone_from(&types);
                } else {
                    assert_eq!(last, execute(ID, None, &sent));
                    assert_eq!(types_on_server, types);
                }
            }
        }
    }
}

fn row(values: &[Value], is_binary: bool) -> Vec<u8> {
    if is_binary {
        return [vec![0], nulls(values, 2), concatenated(values)].concat();
    }
    let written = values
        .iter()
        .map(|value| value.as_deref().unwrap_or(&[0xfb]));
    written.flatten().copied().collect()
}

/// A corrected result is what the server would have sent without the added columns and the skipped
/// rows.
pub(super) fn check_rows(mut input: Input<'_>) {
    let (kept, skipped) = (1 + usize::from(input.u8() % 20), input.u8());
    let correction = Correction {
        added_columns: usize::from(input.u8() % 10),
        skipped_rows: (0..8).filter(|row| skipped >> row & 1 == 1).collect(),
        is_binary: input.u8() & 1 == 1,
        ..Correction::default()
    };
    let types = (0..kept + correction.added_columns).map(|_| any_type(&mut input));
    let types: Vec<_> = types.collect();
    let eof = vec![0xfe, 0, 0, 0, 0];
    let column = |(number, &(kind, _))| vec![number as u8, kind, 0, 0, 0, 0, 0];
    let columns: Vec<Vec<u8>> = types.iter().enumerate().map(column).collect();
    let mut expected = vec![vec![kept as u8]];
    expected.extend(columns[..kept].iter().chain([&eof]).cloned());
    let mut parts = vec![(Part::Other, vec![columns.len() as u8].into())];
    parts.extend(columns.into_iter().map(|c| (Part::Column, c.into())));
    parts.push((Part::Other, eof.clone().into()));
    for number in 0..usize::from(input.u8() % 8) {
        let widths = types
            .iter()
            .map(|kind| kind.1.filter(|_| correction.is_binary));
        let values: Vec<Value> = widths.map(|width| any_value(&mut input, width)).collect();
        parts.push((Part::Row, row(&values, correction.is_binary).into()));
        if !correction.skipped_rows.contains(&number) {
            expected.push(row(&values[..kept], correction.is_binary));
        }
    }
    parts.push((Part::End, eof.clone().into()));
    expected.push(eof);
    assert_eq!(correction.apply(&parts), Ok(expected));
}
