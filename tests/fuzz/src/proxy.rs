//! The proxy's session, between a client that sends anything and a model of PostgreSQL.
//!
//! An input is a program: it picks the client's messages, when the server gets to run, and which
//! statements fail. The model server rejects no unrecorded writes itself, so the session alone must
//! ensure that no change commits under an XID without its undo record, or under `local` without its check.

mod server;

use accede_proto::Xid;
use accede_proxy_wire::{
    Client, ErrorResponse, Request, Rules, Scope, Search, Session, Statement,
    postgres::message::{self, Header, backend, frontend::*},
};
use bytes::BytesMut;

use self::server::Server;
use crate::{Random, input::Input};

const TEXTS: [&str; 16] = [
    "write",
    "write",
    "set 3",
    "read",
    "fail",
    "copy",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "savepoint",
    "rollback to",
    "chain",
    "deallocate",
    "set 1",
    "set 2",
    "set 0",
];

/// The index in [`TEXTS`] of `set 1`, the toy statement that sets the session's XID to 1.
const SET_XID: u8 = 13;

/// The index of `set 3`, which sets [`LOCAL`].
const SET_LOCAL: u8 = 2;

/// The number that stands for [`Scope::Local`] in place of an XID.
const LOCAL: u8 = 3;

struct Toy;

impl Rules for Toy {
    fn classify(&self, sql: &[u8]) -> Statement {
        match message::string(sql).0 {
            b"write" => Statement::Write,
            b"set 3" => Statement::SetScope(Scope::Local),
            b"copy" => Statement::Copy,
            b"BEGIN" => Statement::Begin,
            b"COMMIT" => Statement::Commit,
            b"ROLLBACK" => Statement::Rollback,
            b"savepoint" => Statement::Neutral,
            b"rollback to" => Statement::RollbackTo,
            b"chain" => Statement::HiddenEnd(ErrorResponse::new("0A000", "chain")),
            b"deallocate" => Statement::Deallocate(None),
            [b's', b'e', b't', b' ', xid] => Statement::SetXid(Xid::from_u64(u64::from(xid & 3))),
            _ => Statement::Work,
        }
    }

    fn join(&self, _: Option<Xid>, to: Option<Xid>) -> Vec<Request> {
        self.enter(None, to.into())
    }

    fn enter(&self, _: Option<Scope>, to: Scope) -> Vec<Request> {
        vec![(format!("join {}", number(to)), Vec::new())]
    }

    fn checks(&self, scope: Scope) -> bool {
        scope != Scope::Plain
    }

    fn shortcut(&self, _: u64, _: &[&Search], _: Option<&str>) -> Option<Request> {
        Some((format!("seal {LOCAL}"), Vec::new()))
    }
}

fn number(scope: Scope) -> u64 {
    match scope {
        Scope::Local => LOCAL.into(),
        _ => scope.xid().map_or(0, Xid::as_u64),
    }
}

struct World {
    session: Session<Toy>,
    server: Server,
    /// A second model server that gets the same messages without a proxy, and its responses, which
    /// the proxy's must match. `None` once the client does something that the proxy may answer
    /// differently.
    direct: Option<(Server, BytesMut)>,
    /// How many ReadyForQuery messages the client must get, or `None` once that cannot be
    /// predicted.
    owed: Option<usize>,
    /// A message of the extended protocol was sent after the last Sync.
    is_unsynced: bool,
    is_committing: bool,
    refuses_commit: bool,
}

impl World {
    fn new() -> Self {
        let client = Client {
            has_tls: false,
            is_local: true,
        };
        let mut session = Session::new(Toy, client, &[]);
        message::write(
            &mut session.io.from_server,
            backend::READY_FOR_QUERY,
            &[b"I"],
        );
        session.advance().expect("the login succeeds");
        session.io.to_client.clear();
        Self {
            session,
            server: Server::default(),
            direct: Some((Server::default(), BytesMut::new())),
            owed: Some(0),
            is_unsynced: false,
            is_committing: false,
            refuses_commit: false,
        }
    }

    fn advance(&mut self) -> Result<(), ErrorResponse> {
        loop {
            self.session.advance()?;
            let branch = self
                .session
                .commit_wanted()
                .map(|branch| Scope::Global(branch.xid));
            if let Some(scope) = branch.or_else(|| Some(self.session.check_wanted()?.0)) {
                if self.session.take_failure().is_some() || std::mem::take(&mut self.refuses_commit)
                {
                    self.session
                        .end_commit(Err(ErrorResponse::new("40001", "refused")));
                    continue;
                }
                let commit = [format!("seal {}", number(scope)), "COMMIT".to_owned()];
                self.session.ask(&commit.map(|sql| (sql, Vec::new())));
                self.is_committing = true;
            }
            match self.is_committing.then(|| self.session.answer()).flatten() {
                Some(answer) => self.session.end_commit(answer.map(drop)),
                None => return Ok(()),
            }
            self.is_committing = false;
        }
    }

    /// Lets the server handle one message. Returns false if there is none.
    fn serve(&mut self) -> Result<bool, ErrorResponse> {
        let io = &mut self.session.io;
        let served = self.server.serve(&mut io.to_server, &mut io.from_server);
        self.advance().map(|()| served)
    }

    /// Sends a client message split into two chunks, and runs until the proxy's session has read
    /// it.
    fn send(&mut self, tag: u8, parts: &[&[u8]], split: u8) -> Result<(), ErrorResponse> {
        let mut bytes = BytesMut::new();
        message::write(&mut bytes, tag, parts);
        if let Some((server, answers)) = &mut self.direct {
            server.serve(&mut bytes.clone(), answers);
        }
        match tag {
            _ if parts.contains(&&b"copy"[..]) || tag == QUERY && self.is_unsynced => {
                self.owed = None
            }
            QUERY | SYNC => (self.owed, self.is_unsynced) = (self.owed.map(|owed| owed + 1), false),
            _ => self.is_unsynced = true,
        }
        let rest = bytes.split_off(usize::from(split).min(bytes.len()));
        for part in [bytes, rest] {
            self.session.io.from_client.extend_from_slice(&part);
            self.advance()?;
            if split % 2 == 1 {
                while self.serve()? {}
            }
        }
        while !self.session.io.from_client.is_empty() {
            assert!(
                self.serve()?,
                "the session waits for an answer that will not come"
            );
        }
        Ok(())
    }

    fn step(&mut self, input: &mut Input<'_>) -> Result<(), ErrorResponse> {
        let (action, choice) = (input.u8(), input.u8());
        let text = TEXTS[usize::from(choice) % TEXTS.len()];
        let name = |bit: u8| -> &[u8] { if choice & bit == 0 { b"\0" } else { b"a\0" } };
        let (statement, portal, split) = (name(64), name(128), action / 16);
        let action = action % 16;
        if matches!(action, 0..=7) && (text == "copy" || text.starts_with("set")) || action == 14 {
            self.direct = None;
        }
        // Append the client's current XID to the message, where the model server reads it.
        let xid = [u8::try_from(number(self.session.scope())).unwrap_or(0)];
        let text = text.as_bytes();
        match action {
            0..=3 => self.send(QUERY, &[text, b"\0", &xid], split),
            4..=6 => {
                self.send(PARSE, &[statement, text, b"\0"], split)?;
                self.send(BIND, &[portal, statement], split)?;
                self.send(EXECUTE, &[portal, &xid], split)
            }
            7 => self.send(PARSE, &[statement, text, b"\0"], split),
            8 => self.send(BIND, &[portal, statement], split),
            9 => self.send(EXECUTE, &[portal, &xid], split),
            10 | 11 => self.send(SYNC, &[], split),
            12 => match choice % 4 {
                0 => self.send(CLOSE, &[b"S", statement], split),
                1 => self.send(CLOSE, &[b"P", portal], split),
                2 => self.send(DESCRIBE, &[b"P", portal], split),
                _ => self.send(FLUSH, &[], split),
            },
            13 => match choice % 4 {
                0 => self.send(COPY_FAIL, &[b"no\0"], split),
                1 => self.send(COPY_DATA, &[b"a row"], split),
                _ => self.send(COPY_DONE, &[], split),
            },
            14 => {
                self.refuses_commit = choice % 4 == 0;
                self.server.fail_after = Some(choice / 4 % 8);
                Ok(())
            }
            _ => (0..choice % 8).try_for_each(|_| self.serve().map(drop)),
        }
    }

    /// Finishes the session, and checks that the client ends up knowing the server's state.
    fn finish(&mut self) -> Result<(), ErrorResponse> {
        self.send(COPY_DONE, &[], 0)?;
        self.send(SYNC, &[], 0)?;
        while self.serve()? {}
        let answers = &self.session.io.to_client;
        assert!(
            answers.ends_with(&[b'Z', 0, 0, 0, 5, self.server.status()]),
            "{answers:?}"
        );
        if let Some((_, direct)) = &self.direct {
            assert_eq!(answers, direct, "plain traffic was changed");
        }
        let (mut rest, mut ready) = (&answers[..], 0);
        while let Some(header) = Header::read(rest).expect("whole messages") {
            let (message, after) = rest.split_at(header.size());
            assert!(
                !message.ends_with(server::OWN_TAG),
                "the client saw the proxy's statement"
            );
            ready += usize::from(header.tag == backend::READY_FOR_QUERY);
            rest = after;
        }
        assert_eq!(
            self.owed.unwrap_or(ready),
            ready,
            "each request is answered once"
        );
        Ok(())
    }
}

/// Runs the input as a script of client and server actions, then sends the same bytes to a new
/// proxy session as raw client data.
///
/// # Panics
/// If a change commits under the wrong XID or without its undo record, if plain traffic gets other
/// answers than without the proxy, or if the session hangs.
pub fn check_proxy(bytes: &[u8]) {
    let (mut world, mut input) = (World::new(), Input(bytes));
    let mut run = || {
        while !input.is_empty() {
            world.step(&mut input)?;
        }
        world.finish()
    };
    if let Err(error) = run() {
        assert!(error.message().contains("during COPY"), "{error}");
    }
    let mut world = World::new();
    world.session.io.from_client.extend_from_slice(bytes);
    assert!(world.advance().err().is_none_or(|error| error.is_fatal()));
    drop(accede_proxy_wire::postgres::startup::read(bytes));
}

/// Generates a fuzz input: a script of client and server actions. Most scripts leave out about half
/// of the kinds of action and statement, which reaches rare states more often than an even mix.
pub fn make_program(random: &mut Random, _: &[u8], _: &[u8]) -> Vec<u8> {
    let kinds = [7, 7, 100][random.below(3)];
    let mut some = || Vec::from_iter((0..kinds).map(|_| random.below(16) as u8));
    let (actions, texts) = (some(), some());
    let mut program = match random.below(4) {
        0 => Vec::new(),
        1 => vec![0, SET_LOCAL],
        _ => vec![0, SET_XID],
    };
    for _ in 0..random.below(60) {
        for choices in [&actions, &texts] {
            program.push(choices[random.below(choices.len())] + 16 * random.below(16) as u8);
        }
    }
    program
}
