//! Adds a third database to the randomized undo test, which is changed through `accede proxy`.
//!
//! The proxy's answers must equal those of the shadow database, and its undo records and lock keys
//! those of the library. Its global transactions end at a real coordinator.

use accede_proto::{Xid, v1::Status};
use sqlx::{
    Connection as _, MySql, MySqlConnection, MySqlPool,
    mysql::{MySqlConnectOptions, MySqlSslMode},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use super::{
    super::{AtPool, Fixture, TestRegistrar, dump},
    processes::Processes,
    world::{Databases, Value, effect, fill_copy, run_raw},
};
use crate::{
    at::codec::UndoRecord,
    engine::tests::{
        proof::{CONTROL, Effect, Event, Statement, StatementResult, World},
        random::Random,
    },
    mariadb::{AtTransaction, error_number},
};

/// The number of the error by which the proxy refuses a statement.
const UNSUPPORTED: u16 = 1235;

/// Sends its statements either as text or as prepared statements.
pub(super) struct Proxied<const AS_TEXT: bool> {
    library: Databases,
    processes: Processes,
    /// The names of the library's database and of the proxy's. Records and keys contain them, so
    /// they are equally long.
    names: [String; 2],
    client: MySqlConnection,
    direct: MySqlPool,
    xid: Option<Xid>,
    /// The branch's only statement commits by itself.
    is_lone: bool,
    /// The schema and the session's settings, for a failure's message.
    setup: String,
}

/// Logs in without the capability `FOUND_ROWS` if asked to, as Go and PHP do. sqlx has no option for
/// that, so a relay clears the bit.
async fn connect(address: &str, database: &str, counts_found_rows: bool) -> MySqlConnection {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    let mut server = TcpStream::connect(address).await.expect("it listens");
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (mut requests, mut to_client) = client.split();
        let (mut responses, mut to_server) = server.split();
        let send = async {
            // A frame's header, and the first byte of the capabilities.
            let mut start = [0; 5];
            requests.read_exact(&mut start).await?;
            start[4] &= if counts_found_rows { !0 } else { !2 };
            to_server.write_all(&start).await?;
            tokio::io::copy(&mut requests, &mut to_server).await
        };
        tokio::select! {
            ended = send => ended,
            ended = tokio::io::copy(&mut responses, &mut to_client) => ended,
        }
    });
    let options = MySqlConnectOptions::new().host("127.0.0.1").port(port);
    let options = options.ssl_mode(MySqlSslMode::Disabled).database(database);
    let connected = MySqlConnection::connect_with(&options).await;
    connected.expect("connects")
}

/// Writes a statement's parameters into its text.
fn inline_parameters(statement: &mut Statement) {
    if let Some((text, number)) = statement.parameters.take() {
        let text = text.map_or("NULL".to_owned(), |t| {
            format!("'{}'", t.replace('\'', "''"))
        });
        let (start, end) = statement.sql.rsplit_once('?').expect("two parameters");
        statement.sql = format!("{}{number}{end}", start.replacen('?', &text, 1));
    }
}

/// The undo records of the transaction that has not ended, in the order of its branches.
async fn records(pool: &MySqlPool, xid: Option<Xid>) -> Vec<Vec<u8>> {
    let sql = "SELECT rollback_info FROM undo_log WHERE xid = COALESCE(?, xid) ORDER BY branch_id";
    let query = sqlx::query_scalar(sql).bind(xid.map(Xid::as_u64));
    query.fetch_all(pool).await.expect("readable")
}

fn decode(record: &[u8]) -> UndoRecord {
    UndoRecord::decode(record).expect("a record")
}

impl<const AS_TEXT: bool> Proxied<AS_TEXT> {
    /// Replaces the name of the library's database by that of the proxy's.
    fn renamed(&self, bytes: &[u8]) -> Vec<u8> {
        let ([from, to], mut renamed) = (&self.names, bytes.to_vec());
        for (at, window) in bytes.windows(from.len()).enumerate() {
            if window == from.as_bytes() {
                renamed[at..at + to.len()].copy_from_slice(to.as_bytes());
            }
        }
        renamed
    }

    async fn send(&mut self, sql: &str) -> Result<(), String> {
        let sent = run_raw(&mut self.client, sql).await;
        sent.map_err(|error| format!("{sql} through the proxy: {error}"))
    }

    async fn begin(&mut self, statements: &[Statement]) -> Result<(), String> {
        if self.xid.is_none() {
            let xid = *self.xid.insert(self.processes.begin().await);
            self.send(&format!("SET accede.xid = '{xid}'")).await?;
        }
        self.is_lone = statements.len() == 1;
        if self.is_lone {
            Ok(())
        } else {
            self.send("BEGIN").await
        }
    }

    /// Without a savepoint, a refused write would roll the global transaction back.
    async fn run_refused(
        &mut self,
        statement: &Statement,
    ) -> Result<StatementResult<Value>, String> {
        if self.is_lone {
            self.send("BEGIN").await?;
        }
        self.send("SAVEPOINT refused").await?;
        let result = effect(&mut self.client, statement, AS_TEXT).await;
        self.send("ROLLBACK TO refused").await?;
        self.send(if self.is_lone {
            "COMMIT"
        } else {
            "RELEASE SAVEPOINT refused"
        })
        .await?;
        Ok(result)
    }

    async fn compare_answers(
        &mut self,
        statement: &Statement,
        in_branch: &StatementResult<Value>,
        in_shadow: Option<&StatementResult<Value>>,
    ) -> Result<(), String> {
        let proxied = match in_shadow {
            Some(_) => effect(&mut self.client, statement, AS_TEXT).await,
            None => self.run_refused(statement).await?,
        };
        let number = |result: &StatementResult<Value>| result.as_ref().err().and_then(error_number);
        let is_right = match (&proxied, in_shadow) {
            // The server may reject a statement when it is prepared, before the agent sees it.
            (_, None) => matches!(number(&proxied), Some(UNSUPPORTED | 1093 | 1443)),
            (Ok(one), Some(Ok(other))) => {
                // MariaDB counts a row as written if it only differs in the bytes behind a NULL.
                let is_overcounted = statement.sql.ends_with("= NULL")
                    && one.affected < other.affected
                    && Databases::is_alike(&statement.sql, one, other);
                in_branch.is_ok() && (one == other || is_overcounted)
            }
            (Err(_), Some(direct)) if number(&proxied) == number(direct) => {
                Databases::may_fail(in_branch, direct) || in_branch.is_err()
            }
            // The proxy may differ from the server only where the library does, and in the same way.
            _ => {
                proxied.is_ok() == in_branch.is_ok()
                    && number(in_branch).is_none_or(|own| number(&proxied) == Some(own))
            }
        };
        is_right.then_some(()).ok_or_else(|| {
            format!(
                "{}\nthrough the proxy {proxied:?}\ndirectly {in_shadow:?}\nin the library \
                 {in_branch:?}",
                statement.sql
            )
        })
    }

    /// Compares what the transaction's branches have registered and recorded so far.
    async fn compare_branches(&self) -> Result<(), String> {
        let xid = self.xid.expect("a branch has begun");
        let expected = records(self.pool().phase_two(), None).await;
        // Encoding a record again leaves it uncompressed.
        let rename = |record: &Vec<u8>| decode(&self.renamed(&decode(record).encode()));
        let expected: Vec<_> = expected.iter().map(rename).collect();
        let found = records(&self.direct, Some(xid)).await;
        let found: Vec<_> = found.iter().map(|record| decode(record)).collect();
        if found != expected {
            return Err(format!(
                "the proxy recorded {found:?}\nthe library {expected:?}"
            ));
        }
        let expected = self.registrar().locked_keys().into_iter();
        let expected = expected.map(|(key, is_exclusive)| (self.renamed(&key), is_exclusive));
        let (found, expected) = (self.processes.locked_keys(xid).await, expected.collect());
        if found != expected {
            return Err(format!(
                "the proxy locked {found:?}\nthe library {expected:?}"
            ));
        }
        Ok(())
    }
}

impl<const AS_TEXT: bool> World for Proxied<AS_TEXT> {
    type Database = MySql;
    type Value = Value;

    async fn new(fixture: &Fixture, random: &mut Random) -> Self {
        let mut library = Databases::new(fixture, random).await;
        let (server, own) = fixture.url.rsplit_once('/').expect("it has a database");
        let (_, address) = server.rsplit_once('@').expect("the URL has a user");
        let name = format!("p{}", &own[1..]);
        let url = format!("{server}/{name}");
        let create = format!("CREATE DATABASE {name} CHARACTER SET utf8mb4");
        fixture.execute(&create).await;
        crate::schema::create(&url).await.expect("created");
        let processes = Processes::start(&url).await;
        let counts_found_rows = random.once_in(2) == AS_TEXT;
        let mut client = connect(&processes.address, &name, counts_found_rows).await;
        let mut filler = MySqlConnection::connect(&url).await.expect("connects");
        fill_copy(&mut filler, &library.schema, &library.fill).await;
        let _ = filler.close().await;
        library.shadow = connect(address, &format!("{own}_shadow"), counts_found_rows).await;
        for session in [&mut client, &mut library.shadow] {
            let set = run_raw(session, &library.settings).await;
            set.expect("a session");
        }
        let (create, settings) = (library.schema(), &library.settings);
        Self {
            setup: format!("{create}\n{settings}\nFOUND_ROWS: {counts_found_rows}"),
            library,
            processes,
            names: [own.to_owned(), name],
            client,
            direct: MySqlPool::connect_lazy(&url).expect("a pool"),
            xid: None,
            is_lone: false,
        }
    }

    fn schema(&self) -> &str {
        &self.setup
    }

    fn pool(&self) -> &AtPool {
        self.library.pool()
    }

    fn registrar(&self) -> &TestRegistrar {
        self.library.registrar()
    }

    fn choose(&self, random: &mut Random) -> Vec<Statement> {
        let mut statements = self.library.choose(random);
        if AS_TEXT {
            statements.iter_mut().for_each(inline_parameters);
        }
        statements
    }

    async fn run(tx: &mut AtTransaction, statement: &Statement) -> StatementResult<Value> {
        effect(tx, statement, AS_TEXT).await
    }

    async fn run_in_shadow(&mut self, statement: &Statement) -> StatementResult<Value> {
        let as_text = AS_TEXT || statement.shape == CONTROL;
        effect(&mut self.library.shadow, statement, as_text).await
    }

    async fn follow(&mut self, event: Event<'_, Value>) -> Result<(), String> {
        match event {
            Event::Began(statements) => self.begin(statements).await,
            Event::Ran {
                statement,
                in_branch,
                in_shadow,
            } => self.compare_answers(statement, in_branch, in_shadow).await,
            Event::BranchEnded { committed: false } => self.send("ROLLBACK").await,
            Event::BranchEnded { committed: true } => {
                if !self.is_lone {
                    self.send("COMMIT").await?;
                }
                self.compare_branches().await
            }
            Event::Decided { committed } => {
                let xid = self.xid.take().expect("a branch has begun");
                match (self.processes.decide(xid, committed).await, committed) {
                    (Status::Committed, true) | (Status::RolledBack, false) => Ok(()),
                    (status, _) => Err(format!("the proxy's transaction is {status:?}")),
                }
            }
        }
    }

    /// The shadow's session is like the proxy's here, so the library's answers differ from it.
    fn is_alike(_: &str, _: &Effect<Value>, _: &Effect<Value>) -> bool {
        true
    }

    fn may_fail(here: &StatementResult<Value>, there: &StatementResult<Value>) -> bool {
        Databases::may_fail(here, there)
    }

    async fn tables(&mut self) -> Vec<(String, [Vec<String>; 2])> {
        let mut tables = self.library.tables().await;
        let both = self.library.schema.tables.iter().zip(tables.clone());
        for (table, (name, [_, shadow])) in both {
            let proxied = dump(&self.direct, table.plain_name).await;
            tables.push((format!("{name} behind the proxy"), [proxied, shadow]));
        }
        tables
    }

    async fn close(self) {
        let _ = self.client.close().await;
        drop(self.processes);
        let mut direct = self.direct.acquire().await.expect("a connection").detach();
        let dropped = run_raw(&mut direct, &format!("DROP DATABASE {}", self.names[1])).await;
        dropped.expect("dropped");
        let _ = direct.close().await;
        self.direct.close().await;
        self.library.close().await;
    }
}
