//! Interleaves clients and XIDs at random over two held sessions, and checks that nothing passes
//! from one client or XID to another.
//!
//! Each value that a client stores is unique, so a probe shows whose it is.

use std::collections::BTreeSet;

use accede_proto::{Xid, v1::Status};
use accede_proxy_wire::postgres::message::frontend::CLOSE;
use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    script::Protocol,
    service::{ROLE, Service, seeds},
};
use crate::client::Client;

const CLIENTS: usize = 4;
const SESSIONS: usize = 2;

/// How to store a value, `#`, and how to read it again.
struct State {
    store: &'static [&'static str],
    read: &'static str,
    /// The answer before anything is stored.
    nothing: &'static str,
    /// Whether it follows its client everywhere. Otherwise the client may also find nothing or an
    /// earlier value of its own, or be refused because another connection has taken the name.
    follows: bool,
}

const fn setting(store: &'static [&'static str], read: &'static str) -> State {
    State {
        store,
        read,
        nothing: "row -",
        follows: true,
    }
}

const STATES: &[State] = &[
    setting(&["SET my.tenant = #"], "SELECT setting('my.tenant')"),
    setting(&["SELECT enter('#')"], "SELECT setting('my.user')"),
    setting(
        &["SET application_name = '#'"],
        "SELECT setting('application_name')",
    ),
    State {
        store: &["SELECT set_computed('unnamed', '#')"],
        read: "SELECT setting('computed.unnamed')",
        nothing: "row -",
        follows: false,
    },
    State {
        store: &["DEALLOCATE p", "PREPARE p AS SELECT #"],
        read: "EXECUTE p",
        nothing: "error 26000",
        follows: true,
    },
    State {
        store: &["CLOSE h", "DECLARE h SCROLL CURSOR WITH HOLD FOR SELECT #"],
        read: "FETCH FIRST h",
        nothing: "error 34000",
        follows: false,
    },
    State {
        store: &[
            "DROP TABLE mine",
            "CREATE TEMP TABLE mine AS SELECT #; GRANT SELECT ON mine TO PUBLIC",
        ],
        read: "TABLE mine",
        nothing: "error 42P01",
        follows: false,
    },
    State {
        store: &["SELECT setval('numbers', #, false); SELECT nextval('numbers')"],
        read: "SELECT lastval()",
        nothing: "error 55000",
        follows: false,
    },
];

/// A client, and what it must see.
struct Member {
    client: Client,
    /// The index of its global transaction.
    global: Option<usize>,
    role: &'static str,
    /// For each of `STATES`, the values that it has tried to store, the latest last.
    stored: Vec<Vec<u64>>,
    /// The value that its named statement returns.
    statement: Option<u64>,
}

struct Global {
    xid: Xid,
    rows: BTreeSet<u64>,
    advisory_locks: Vec<u64>,
}

struct World<'a> {
    s: &'a mut Service,
    reads_wait: bool,
    random: StdRng,
    members: Vec<Member>,
    globals: Vec<Global>,
    committed: BTreeSet<u64>,
    log: String,
}

impl World<'_> {
    async fn member(&self) -> Result<Member> {
        Ok(Member {
            client: self.s.proxy.marked_app().await?,
            global: None,
            role: ROLE,
            stored: vec![Vec::new(); STATES.len()],
            statement: None,
        })
    }

    async fn global(&self) -> Result<Global> {
        Ok(Global {
            xid: self.s.f.begin().await?,
            rows: BTreeSet::new(),
            advisory_locks: Vec::new(),
        })
    }

    async fn run(&mut self, who: usize, sql: &str) -> Result<String> {
        let protocol = [Protocol::Simple, Protocol::Extended][self.random.random_range(0..2)];
        let client = &mut self.members[who].client;
        let answer = if sql.contains("TABLE mine") {
            // These writes often fail, which must not roll the global transaction back.
            protocol.attempt(client, sql).await?
        } else {
            protocol.queue(client, sql).answer().await?
        };
        self.log += &format!("{who} {protocol:?}: {sql} => {answer}\n");
        Ok(answer)
    }

    async fn ok(&mut self, who: usize, sql: &str) -> Result<()> {
        let answer = self.run(who, sql).await?;
        ensure!(
            !answer.contains("error"),
            self.members[who].client.error.clone()
        );
        Ok(())
    }

    async fn join(&mut self, who: usize, global: Option<usize>) -> Result<()> {
        let xid = global.map(|index| self.globals[index].xid.to_string());
        self.members[who].global = global;
        self.ok(
            who,
            &format!("SET accede.xid = '{}'", xid.unwrap_or_default()),
        )
        .await
    }

    /// Does something at random. No other step has this `value`.
    async fn step(&mut self, value: u64) -> Result<()> {
        let who = self.random.random_range(0..CLIENTS);
        let index = self.random.random_range(0..SESSIONS);
        let (global, may_write) = (self.members[who].global, self.members[who].role == ROLE);
        match self.random.random_range(0..20) {
            0..4 => self.join(who, Some(index)).await?,
            4 => self.join(who, None).await?,
            5 | 6 => self.decide(index).await?,
            7 => {
                let abandoned = "BEGIN; SET my.tenant = 0; SET ROLE held_reader; TABLE keyless";
                self.ok(who, abandoned).await?;
                self.members[who] = self.member().await?;
                self.log += &format!("{who} reconnects\n");
            }
            8 => {
                let role = if may_write { "held_reader" } else { ROLE };
                self.ok(who, &format!("SET ROLE {role}")).await?;
                self.members[who].role = role;
            }
            9 => {
                let Member {
                    client, statement, ..
                } = &mut self.members[who];
                client
                    .message(CLOSE, "Ss\0")
                    .parse("s", &format!("SELECT {value}"));
                ensure!(
                    client.sync().answer().await? == "idle",
                    client.error.clone()
                );
                *statement = Some(value);
                self.log += &format!("{who} prepares SELECT {value}\n");
            }
            10 => {
                let lock =
                    format!("SELECT pg_advisory_lock({value}); SELECT pg_advisory_unlock({value})");
                self.ok(who, &lock).await?;
                if let Some(index) = global {
                    self.globals[index].advisory_locks.push(value);
                }
            }
            11..13 if may_write => {
                self.ok(who, &format!("INSERT INTO t VALUES ({value})"))
                    .await?;
                let rows =
                    global.map_or(&mut self.committed, |index| &mut self.globals[index].rows);
                rows.insert(value);
            }
            _ if may_write => {
                let index = self.random.random_range(0..STATES.len());
                let mut answer = String::new();
                for sql in STATES[index].store {
                    answer = self.run(who, &sql.replace('#', &value.to_string())).await?;
                }
                let member = &mut self.members[who];
                ensure!(
                    !STATES[index].follows || !answer.contains("error"),
                    member.client.error.clone()
                );
                member.stored[index].push(value);
            }
            _ => {}
        }
        let who = self.random.random_range(0..CLIENTS);
        self.probe(who).await
    }

    async fn decide(&mut self, index: usize) -> Result<()> {
        let (next, commits) = (self.global().await?, self.random.random_bool(0.5));
        let last = std::mem::replace(&mut self.globals[index], next);
        let keys = format!("unnest('{{{}}}'::int8[]) key", list(&last.advisory_locks));
        let free = format!("SELECT count(*) FROM {keys} WHERE pg_try_advisory_xact_lock(key)");
        ensure!(
            self.s.direct.value(&free).await? == "0",
            "a lock of {keys} was released early"
        );
        self.log += &format!("{} commits: {commits}\n", last.xid);
        if commits {
            let status = self.s.f.commit(last.xid).await?;
            ensure!(
                status == Status::Committed,
                "{:?}",
                self.s.f.outcome(last.xid).await?
            );
            self.committed.extend(last.rows);
        } else {
            self.s.f.roll_back(last.xid).await?;
        }
        let lock_all = format!("SELECT pg_advisory_xact_lock(key) FROM {keys}");
        self.s.direct.ok(&[&lock_all]).await?;
        for who in 0..CLIENTS {
            if self.members[who].global == Some(index) {
                let stays = self.random.random_bool(0.5);
                self.join(who, stays.then_some(index)).await?;
            }
        }
        Ok(())
    }

    /// Checks everything that a client can see.
    async fn probe(&mut self, who: usize) -> Result<()> {
        let Member {
            client,
            global,
            role,
            stored,
            statement,
        } = &mut self.members[who];
        self.log += &format!("{who} is probed\n");
        let first = |answer: String| {
            answer
                .split(", ")
                .next()
                .map(str::to_owned)
                .unwrap_or_default()
        };
        let row = |value: &u64| format!("row {value}");
        for (state, own) in STATES.iter().zip(stored) {
            let mut allowed = vec![state.nothing.to_owned()];
            allowed.extend(own.iter().map(row));
            if state.follows {
                drop(allowed.drain(..own.len()))
            } else {
                allowed.push("error 0A000".to_owned())
            }
            let found = first(client.run(state.read).await?);
            ensure!(
                allowed.contains(&found),
                "{}: {found}, not {allowed:?}",
                state.read
            );
        }
        let found = first(client.execute("s").sync().answer().await?);
        let expected = statement.as_ref().map_or("error 26000".to_owned(), row);
        ensure!(
            found == expected,
            "the named statement: {found}, not {expected}"
        );
        let found = client.value("SELECT current_user").await?;
        ensure!(found == *role, "the role is {found}");
        let hides_rows = |(index, it): (_, &Global)| Some(index) != *global && !it.rows.is_empty();
        if self.reads_wait && self.globals.iter().enumerate().any(hides_rows) {
            return Ok(());
        }
        let mut visible = self.committed.clone();
        visible.extend(global.iter().flat_map(|&index| &self.globals[index].rows));
        let (found, expected) = (client.ids().await?, format!("{{{}}}", list(&visible)));
        ensure!(found == expected, "the rows are {found}, not {expected}");
        Ok(())
    }
}

fn list<'a>(values: impl IntoIterator<Item = &'a u64>) -> String {
    let texts: Vec<String> = values.into_iter().map(u64::to_string).collect();
    texts.join(",")
}

async fn interleave(flags: &[&str]) -> Result<()> {
    let limit = SESSIONS.to_string();
    let mut s = Service::new(&[&["--max-held-sessions", &limit], flags].concat()).await?;
    s.direct
        .ok(&["GRANT SELECT ON numbers TO held_reader"])
        .await?;
    for seed in seeds(1, 50) {
        s.reset().await?;
        let mut world = World {
            s: &mut s,
            reads_wait: !flags.contains(&"nowait"),
            random: StdRng::seed_from_u64(seed),
            members: Vec::new(),
            globals: Vec::new(),
            committed: BTreeSet::new(),
            log: String::new(),
        };
        for _ in 0..CLIENTS {
            world.members.push(world.member().await?);
        }
        for _ in 0..SESSIONS {
            world.globals.push(world.global().await?);
        }
        for value in 1..=100 {
            let result = world.step(value).await;
            result.with_context(|| format!("ACCEDE_TEST_SEED={seed}\n{}", world.log))?;
        }
        for global in &world.globals {
            world.s.f.roll_back(global.xid).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn nothing_passes_between_clients_or_xids_that_share_sessions() -> Result<()> {
    interleave(&[]).await
}

#[tokio::test]
async fn nothing_passes_between_them_in_a_database_that_commits_last() -> Result<()> {
    interleave(&["--commit-last", "--reads", "nowait"]).await
}
