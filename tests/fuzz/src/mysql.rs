//! Fuzzes the proxy's code for MySQL's protocol.

mod response;
mod values;

use accede_proxy_wire::mysql::{
    Prepared, Shape, answer,
    handshake::{self, Greeting, Login},
};
use bytes::Bytes;

use crate::input::Input;

type Check = fn(Input<'_>);

/// The corpus relies on this order, so only append to it.
const CHECKS: [Check; 6] = [
    check_packet,
    check_commands,
    response::check_stream,
    response::check_packets,
    values::check_executions,
    values::check_rows,
];

/// Runs the check that the first byte selects on the rest.
///
/// # Panics
/// If a property is violated.
pub fn check_mysql(input: &[u8]) {
    let mut input = Input(input);
    let check = CHECKS[usize::from(input.u8()) % CHECKS.len()];
    check(input);
}

/// Reads packets that each start with a length of one byte.
fn packets(mut input: Input<'_>) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let length = (!input.is_empty()).then(|| input.u8())?;
        Some(input.bytes(length.into()).into())
    })
}

/// Gives one packet to everything that reads one. Passing a greeting or a login on changes only
/// capabilities, so passing it on again changes nothing.
fn check_packet(Input(packet): Input<'_>) {
    let _ = (Shape::of(packet), handshake::asks_for_tls(packet));
    let _ = (answer::text_values(packet), handshake::has_secret(packet));
    let _ = answer::without_extended_type(packet);
    let own = Greeting::read(&handshake::greeting_for_agent(), false).expect("it is a greeting");
    for has_tls in [false, true] {
        if let Ok(greeting) = Greeting::read(packet, has_tls) {
            let again = Greeting::read(&greeting.packet, has_tls).expect("it is still a greeting");
            assert_eq!(greeting.packet.len(), packet.len());
            assert_eq!((again.packet, again.offers_tls), (greeting.packet, has_tls));
        }
        if let Ok(login) = Login::read(packet, &own, has_tls) {
            let again = Login::read(login.packet(), &own, has_tls).expect("it is still a login");
            assert_eq!(again.packet(), login.packet());
            assert_eq!(login.packet()[32..], packet[32..]);
            assert_eq!(handshake::asks_for_tls(login.tls_request()), has_tls);
        }
    }
}

/// Gives any packets to a prepared statement. Each one's first byte selects the method.
fn check_commands(mut input: Input<'_>) {
    let mut statement = Prepared::new(Bytes::new(), input.u8().into());
    for packet in packets(input).filter(|packet| !packet.is_empty()) {
        let command = packet.slice(1..);
        match packet[0] % 6 {
            0 => drop(statement.parameters(&command)),
            1 => drop(statement.for_server(7, &command)),
            2 => statement.skip(&command),
            3 => statement.hold(Some(command)),
            4 => statement.hold(None),
            _ => statement.reset(),
        }
    }
}
