//! Allocates loopback ports that test servers keep across restarts.

use std::{
    net::{Ipv4Addr, UdpSocket},
    ops::Range,
    sync::{Mutex, PoisonError},
};

use tokio::net::TcpSocket;

/// The ports for test servers, above Linux's ephemeral ports and the ports that the demo uses.
const PORTS: Range<u16> = 61_000..65_500;
/// The number of ports that a process reserves at a time.
const BLOCK: u16 = 20;

/// Returns a free port that no other test uses, in this process or another.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        match reserved.find(|&port| is_free(port)) {
            Some(port) => return port,
            None => *reserved = reserve(),
        }
    }
}

/// Binds the port without listening. A process that another thread spawns meanwhile keeps the socket
/// open for a moment, and a listener would then pass for the server that a test is waiting for.
fn is_free(port: u16) -> bool {
    let bound = TcpSocket::new_v4().and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())
    });
    bound.is_ok()
}

/// Reserves a block of ports. A UDP socket on the block's first port serves as its lock, and stays
/// open until the process exits.
fn reserve() -> Range<u16> {
    let mut blocks = PORTS.step_by(BLOCK.into());
    let locked = blocks.find(|first| {
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, *first));
        lock.map(std::mem::forget).is_ok()
    });
    let first = locked.expect("a free block of ports on loopback");
    first..first + BLOCK
}
