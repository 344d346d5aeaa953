//! Generates programs. Each uses a random subset of the features, so that those meet often.

use std::{fmt, ops::Range};

use accede_proxy_wire::postgres::message::frontend::CLOSE;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use crate::client::Client;

const SETTINGS_NOW: &str = "SELECT concat_ws(' ', current_user, setting('my.tenant'), \
    setting('my.user'), setting('TimeZone'), setting('application_name'), setting('work_mem'))";
const ROWS_NOW: &str = "SELECT concat_ws(' ', VARIADIC ARRAY(SELECT t FROM t ORDER BY t))";

// In these statements, each `#` becomes a digit from 1 to 3.

const BASICS: &[&str] = &[
    "BEGIN",
    "BEGIN",
    "START TRANSACTION",
    "COMMIT",
    "COMMIT",
    "END",
    "ROLLBACK",
    "INSERT INTO t VALUES (#, #)",
    "INSERT INTO t VALUES (##, #)",
    "INSERT INTO t VALUES (#) ON CONFLICT (id) DO UPDATE SET n = t.n + 1 RETURNING n",
    "UPDATE t SET n = n * 2 + # WHERE id = #",
    "DELETE FROM t WHERE id = #",
    "SELECT n FROM t WHERE id = # FOR UPDATE",
    "SELECT put(#)",
    ROWS_NOW,
    ROWS_NOW,
];

/// These affect only the session, and so may also run before the XID is set.
const SETTINGS: &[&str] = &[
    "SET my.tenant = #",
    "SET LOCAL my.tenant = 1#",
    "SELECT set_config('my.tenant', '2#', false)",
    "SELECT set_config('my.user', '3#', true)",
    "SELECT enter('4#')",
    "SELECT enter_locally('5#')",
    "SET TIME ZONE 'Etc/GMT+#'",
    "SET LOCAL TIME ZONE 'Etc/GMT-#'",
    "SET application_name = 'app#'",
    "SET work_mem = '#MB'",
    "RESET my.tenant",
    "RESET ALL",
    SETTINGS_NOW,
    SETTINGS_NOW,
    SETTINGS_NOW,
];

const ROLES: &[&str] = &[
    "SET ROLE held_reader",
    "SET LOCAL ROLE held_reader",
    "RESET ROLE",
    "SET ROLE NONE",
    SETTINGS_NOW,
];

const PREPARED: &[&str] = &[
    "PREPARE p# AS SELECT ##",
    "PREPARE p# AS SELECT ##",
    "EXECUTE p#",
    "EXECUTE p#",
    "DEALLOCATE p#",
    "DEALLOCATE ALL",
];

const FEATURES: &[&[&str]] = &[
    SETTINGS,
    ROLES,
    PREPARED,
    &[
        "SAVEPOINT s#",
        "SAVEPOINT s1",
        "SAVEPOINT s1",
        "RELEASE s#",
        "ROLLBACK TO s#",
        "ROLLBACK TO SAVEPOINT s1",
    ],
    &["SELECT 1 / (# - 1)", "TABLE missing"],
    &["COMMIT AND CHAIN", "ROLLBACK AND CHAIN"],
    &[
        "BEGIN READ ONLY",
        "SET TRANSACTION READ ONLY",
        "SHOW transaction_read_only",
    ],
    &[
        "INSERT INTO child (t, u) VALUES (#, ##)",
        "INSERT INTO child (u) VALUES (#)",
        "DELETE FROM child WHERE t = # OR u = #",
        "SET CONSTRAINTS ALL DEFERRED",
        "SET CONSTRAINTS ALL IMMEDIATE",
    ],
    // Outside a block, only the database refuses DECLARE.
    &[
        "BEGIN; DECLARE c# CURSOR FOR SELECT id FROM t ORDER BY id",
        "BEGIN; DECLARE c1 CURSOR FOR SELECT generate_series(#, 5)",
        "FETCH c1",
        "FETCH 2 c#",
        "CLOSE c#",
        "CLOSE ALL",
    ],
    &[
        "CREATE TABLE made (id int)",
        "INSERT INTO made VALUES (#)",
        "DROP TABLE made",
    ],
];

/// With several connections, these would make the others wait or share a name.
const FOR_ONE_CONNECTION: &[&[&str]] = &[
    &[
        "BEGIN ISOLATION LEVEL REPEATABLE READ",
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
    ],
    &[
        "DECLARE h CURSOR WITH HOLD FOR SELECT generate_series(#, 5)",
        "FETCH h",
        "CLOSE h",
    ],
];

#[derive(Clone, Debug)]
pub(super) enum Request {
    /// Statements in one simple query.
    Query(Vec<String>),
    /// Statements in the extended protocol, with one Sync.
    Pipeline(Vec<String>),
    Parse(String, String),
    Execute(String),
    Close(String),
    /// A query that is never left out.
    Finish(&'static str),
}

impl Request {
    pub(super) fn queue<'c>(&self, client: &'c mut Client) -> &'c mut Client {
        match self {
            Self::Query(statements) => client.query(&statements.join("; ")),
            Self::Pipeline(statements) => {
                client.pipeline(&statements.iter().map(String::as_str).collect::<Vec<_>>())
            }
            Self::Parse(name, sql) => client.parse(name, sql).sync(),
            Self::Execute(name) => client.execute(name).sync(),
            Self::Close(name) => client.message(CLOSE, &format!("S{name}\0")).sync(),
            Self::Finish(sql) => client.query(sql),
        }
    }

    /// Whether the request may start with a COMMIT.
    pub(super) fn may_commit_first(&self) -> bool {
        let commits = |sql: &str| sql.starts_with("COMMIT") || sql == "END";
        match self {
            Self::Query(all) | Self::Pipeline(all) => commits(&all[0]),
            Self::Finish(sql) => commits(sql),
            Self::Execute(_) => true,
            Self::Parse(..) | Self::Close(_) => false,
        }
    }

    fn statements(&self) -> &[String] {
        match self {
            Self::Query(all) | Self::Pipeline(all) => all,
            Self::Parse(_, sql) => std::slice::from_ref(sql),
            Self::Execute(_) | Self::Close(_) | Self::Finish(_) => &[],
        }
    }

    /// Whether the proxy may take the request for a write.
    pub(super) fn may_write(&self) -> bool {
        let words = ["INSERT", "UPDATE", "DELETE", "CREATE", "DROP", "put("];
        let writes = |sql: &String| words.iter().any(|word| sql.contains(word));
        matches!(self, Self::Execute(_)) || self.statements().iter().any(writes)
    }

    pub(super) fn is_several(&self) -> bool {
        self.statements().len() > 1
    }

    /// Whether the request has a rollback to a savepoint, and no other.
    pub(super) fn only_leaves_savepoints(&self) -> bool {
        let all = self.statements().iter();
        let mut rollbacks = all.filter(|sql| sql.starts_with("ROLLBACK")).peekable();
        rollbacks.peek().is_some() && rollbacks.all(|sql| sql.starts_with("ROLLBACK TO"))
    }

    /// Whether a local transaction can still step aside after this request.
    pub(super) fn only_reads(&self) -> bool {
        let starts = ["BEGIN", "START", "SAVEPOINT", "SET LOCAL", "SELECT concat"];
        let reads = |sql: &String| starts.iter().any(|start| sql.starts_with(start));
        matches!(self, Self::Query(all) | Self::Pipeline(all) if all.iter().all(reads))
    }
}

/// Steps, each with the number of its connection.
#[derive(Clone)]
pub(super) struct Program {
    pub(super) connections: usize,
    /// Runs before the XID is set.
    pub(super) before: Vec<(usize, Request)>,
    pub(super) inside: Vec<(usize, Request)>,
    /// Runs after the decision, without the XID.
    pub(super) after: Vec<(usize, Request)>,
}

fn fill(random: &mut StdRng, pool: &[&str]) -> String {
    let template = pool.choose(random).expect("no pool is empty");
    let digit = |c| {
        if c == '#' {
            random.random_range('1'..='3')
        } else {
            c
        }
    };
    template.chars().map(digit).collect()
}

fn request(random: &mut StdRng, pool: &[&str]) -> Request {
    let count = *[1, 1, 1, 1, 2, 3].choose(random).expect("it is not empty");
    let texts: Vec<String> = (0..count).map(|_| fill(random, pool)).collect();
    let parts = texts.iter().flat_map(|text| text.split("; "));
    let mut statements: Vec<String> = parts.map(str::to_owned).collect();
    let name = fill(random, &["s#"]);
    match random.random_range(0..20) {
        0..8 => Request::Query(statements),
        8..15 => Request::Pipeline(statements),
        15..17 => Request::Parse(name, statements.remove(0)),
        17..19 => Request::Execute(name),
        _ => Request::Close(name),
    }
}

impl Program {
    pub(super) fn random(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let connections = random.random_range(1..=3);
        let extra = if connections == 1 {
            FOR_ONE_CONNECTION
        } else {
            &[]
        };
        let mut pool = BASICS.to_vec();
        for feature in FEATURES.iter().chain(extra) {
            if random.random_ratio(1, 3) {
                pool.extend(*feature);
            }
        }
        let mut steps = |count, pool: &[&str]| -> Vec<(usize, Request)> {
            let step = |_| (random.random_range(0..connections), request(random, pool));
            (0..count).map(step).collect()
        };
        let before = steps(3, &[SETTINGS, PREPARED].concat());
        let mut inside = steps(40, &pool);
        let mut after = steps(3, &[SETTINGS_NOW, "EXECUTE p#"]);
        // A statement that was prepared under the XID might write.
        after.retain(|(_, request)| !matches!(request, Request::Execute(_)));
        // The first of these moves to the connection that has the turn.
        let all = [0].into_iter().chain(0..connections);
        inside.extend(all.map(|n| (n, Request::Finish("COMMIT"))));
        after.extend((0..connections).map(|n| (n, Request::Finish(SETTINGS_NOW))));
        Self {
            connections,
            before,
            inside,
            after,
        }
    }

    pub(super) fn steps(&mut self) -> impl Iterator<Item = &mut (usize, Request)> {
        self.before
            .iter_mut()
            .chain(&mut self.inside)
            .chain(&mut self.after)
    }

    /// The programs that lack these steps, or one statement of a single step.
    pub(super) fn shortened(&self, steps: Range<usize>) -> Vec<Self> {
        let (mut whole, mut numbers) = (self.clone(), 0..);
        for part in [&mut whole.before, &mut whole.inside, &mut whole.after] {
            part.retain(|(_, request)| {
                let is_chosen = numbers.next().is_some_and(|number| steps.contains(&number));
                !is_chosen || matches!(request, Request::Finish(_))
            });
        }
        let without = |statement: usize| {
            let mut program = self.clone();
            let (_, Request::Query(all) | Request::Pipeline(all)) =
                program.steps().nth(steps.start)?
            else {
                return None;
            };
            (steps.len() == 1 && all.len() > statement.max(1)).then(|| all.remove(statement))?;
            Some(program)
        };
        let is_shorter = whole.steps().count() < numbers.start;
        is_shorter
            .then_some(whole)
            .into_iter()
            .chain((0..3).filter_map(without))
            .collect()
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("before", &self.before),
            ("under", &self.inside),
            ("after", &self.after),
        ];
        for (when, steps) in parts {
            for (connection, request) in steps {
                if !matches!(request, Request::Finish(_)) {
                    writeln!(f, "{when} the XID, {connection}: {request:?}")?;
                }
            }
        }
        Ok(())
    }
}
