//! Held mode's connections, between models of their clients and of PostgreSQL.
//!
//! An input is a program. It picks the clients' statements, who gets to run, and the moment of each
//! cancel, disconnect, lost session and decision. Each client checks its responses against what a
//! session of its own would have done.

mod client;
mod host;
mod server;
mod sql;
mod transaction;
mod world;

use std::{
    pin::Pin,
    sync::Mutex,
    task::{Context, Waker},
    time::Duration,
};

use accede_proxy_wire::postgres::{
    held::{Connection, Isolation, Options},
    startup,
};

use self::{
    host::{Link, ModelHost},
    world::{World, lock},
};
use crate::{Random, input::Input};

const CLIENTS: usize = 3;

/// More rounds than all clients' statements together need.
const MAX_ROUNDS: usize = 2_000;

type Running<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

struct Simulation<'a> {
    world: &'a Mutex<World>,
    options: &'a Options,
    /// The connection of each client that there has been, until it ends.
    connections: Vec<Option<Running<'a>>>,
    /// The clients that are still connected.
    present: [usize; CLIENTS],
}

impl Simulation<'_> {
    /// Adds a client, and returns its number.
    fn connect(&mut self) -> usize {
        let (world, (client, session)) = (self.world, lock(self.world).connect());
        let links = (Link::Client, Link::Session(session));
        let packet = startup::login_packet(&[("user", "app")]);
        let connection =
            Connection::new(ModelHost::new(world, client), self.options, links, &packet);
        self.connections.push(Some(Box::pin(async move {
            let how = accede_proxy_wire::Client {
                has_tls: false,
                is_local: true,
            };
            connection.run(how).await;
            let mut world = lock(world);
            world.clients[client].is_gone = true;
            world.sessions[session].is_gone = true;
        })));
        client
    }

    fn poll(&mut self, client: usize) {
        let context = &mut Context::from_waker(Waker::noop());
        self.connections[client].take_if(|running| running.as_mut().poll(context).is_ready());
    }

    /// Lets everybody take up to this many steps. Returns whether all have come to rest.
    fn run(&mut self, rounds: usize) -> bool {
        (0..rounds).any(|_| {
            for client in 0..self.connections.len() {
                self.poll(client);
            }
            !lock(self.world).step()
        })
    }

    fn act(&mut self, action: u8, choice: u8) {
        let slot = usize::from(action / 16) % CLIENTS;
        if lock(self.world).clients[self.present[slot]].is_gone {
            self.present[slot] = self.connect();
        }
        let client = self.present[slot];
        match action % 16 {
            0..=7 => {
                lock(self.world).start_statement(client, choice);
                if action % 16 < 6 {
                    self.run(MAX_ROUNDS);
                }
            }
            8 | 9 => drop(self.run(usize::from(choice % 64))),
            10 => self.poll(client),
            11 => lock(self.world).clients[client].cancels = true,
            12 => lock(self.world).clients[client].is_gone = true,
            13 => lock(self.world).decide(choice, true),
            14 => lock(self.world).decide(choice, false),
            _ => lock(self.world).lose_session(choice),
        }
    }

    fn finish(&mut self) {
        // The first decision asks for the turn. The second gives up waiting for it.
        for commits in [true, false] {
            assert!(self.run(MAX_ROUNDS), "the connections never come to rest");
            lock(self.world).decide_all(commits);
        }
        assert!(self.run(MAX_ROUNDS), "the connections never come to rest");
        lock(self.world).check_end();
    }
}

/// Runs a program.
///
/// # Panics
/// If a client sees what is not its own, hangs, or is told something untrue about its rows.
pub fn check_held(program: &[u8]) {
    let mut input = Input(&program[..program.len().min(400)]);
    let options = Options {
        commits_last: false,
        isolation: Isolation::ReadCommitted,
        reads_wait: input.u8() % 2 == 1,
        lock_wait: Duration::from_secs(10),
        copied_settings: Vec::new(),
        has_written: server::HAS_WRITTEN,
        mark: "mark",
        is_mark: "false",
        wait_block: "",
    };
    let world = Mutex::new(World::new(options.clone()));
    let mut simulation = Simulation {
        world: &world,
        options: &options,
        connections: Vec::new(),
        present: [0; CLIENTS],
    };
    simulation.present = [(); CLIENTS].map(|()| simulation.connect());
    simulation.run(MAX_ROUNDS);
    while !input.is_empty() {
        simulation.act(input.u8(), input.u8());
    }
    simulation.finish();
}

/// Generates a program in which the clients soon have XIDs, and faults hit running statements.
pub fn make_program(random: &mut Random, _: &[u8], _: &[u8]) -> Vec<u8> {
    let mut program = random.bytes(1);
    let mut any = |end: usize| random.below(end) as u8;
    let clients = 1 + any(CLIENTS);
    for client in 0..clients {
        program.extend([16 * client, 16 * any(16)]);
    }
    for _ in 0..any(24) {
        let client = 16 * any(clients.into());
        if any(4) > 0 {
            program.extend([client, any(256)]);
        } else {
            let fault = [11, 11, 11, 12, 13, 13, 14, 15][usize::from(any(8))];
            program.extend([
                client + 6,
                any(256),
                8,
                any(64),
                client + fault,
                any(256),
                8,
                63,
            ]);
        }
    }
    program
}
