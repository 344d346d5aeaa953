//! The jobs.

use std::ops::RangeInclusive;

use super::{
    Way,
    work::{Burden, Statement, Step, Work},
};
use crate::proxy::Server;

pub(super) struct Job {
    pub(super) name: &'static str,
    pub(super) sizes: &'static [u32],
    pub(super) work: fn(Server, u32) -> Work,
}

const fn job(name: &'static str, sizes: &'static [u32], work: fn(Server, u32) -> Work) -> Job {
    Job { name, sizes, work }
}

const BYTES: &[u32] = &[100, 500_000, 5_000_000];
const STATEMENTS: &[u32] = &[100, 1_000];
const ROWS: &[u32] = &[1_000, 10_000];
const MANY_ROWS: &[u32] = &[10_000, 100_000];
const TABLES: &[u32] = &[200, 2_000];
const CLIENTS: &[u32] = &[1, 10];

/// Each name says what its size counts.
pub(super) const JOBS: &[Job] = &[
    job("counter_beside_bytes", BYTES, counter),
    job("counter_beside_bytes_local", BYTES, |server, bytes| {
        counter(server, bytes).local()
    }),
    job("insert_bytes", &[500_000, 5_000_000], insert_bytes),
    job("update_columns_rollback", &[100, 1_000], wide_updates),
    job("insert_rows", ROWS, insert),
    job("insert_rows_rollback", ROWS, |server, rows| {
        insert(server, rows).rolled_back()
    }),
    job("copy_rows", ROWS, copy),
    job("copy_rows_local", MANY_ROWS, |server, rows| {
        copy(server, rows).local()
    }),
    job("update_rows", ROWS, update),
    job("update_rows_rollback", ROWS, |server, rows| {
        update(server, rows).rolled_back()
    }),
    job("update_listed_rows", ROWS, update_listed),
    job("delete_rows", ROWS, delete),
    job("delete_rows_rollback", ROWS, |server, rows| {
        delete(server, rows).rolled_back()
    }),
    job("delete_rows_local", MANY_ROWS, |server, rows| {
        delete(server, rows).local()
    }),
    job("select_rows_local", MANY_ROWS, |_, rows| {
        on_items(rows, "SELECT * FROM item".to_owned()).local()
    }),
    job("autocommit_inserts", STATEMENTS, autocommit_inserts),
    job(
        "autocommit_updates_rollback",
        STATEMENTS,
        autocommit_updates,
    ),
    job("updates_local", STATEMENTS, |server, count| {
        for_each_item(server, count, &[UPDATE_ITEM]).local()
    }),
    job("locks_and_updates", STATEMENTS, |server, count| {
        let lock = "SELECT units FROM item WHERE id = $1 FOR UPDATE";
        for_each_item(server, count, &[lock, UPDATE_ITEM])
    }),
    job("savepoints", STATEMENTS, |server, count| {
        let statements = ["SAVEPOINT a", UPDATE_ITEM, "RELEASE SAVEPOINT a"];
        for_each_item(server, count, &statements)
    }),
    job("transfers_of_clients_local", CLIENTS, transfers),
    job("reads_of_clients_local", CLIENTS, reads),
    job("connect", &[1], |_, _| {
        let work = Work::new(Vec::new(), |_| vec![Step::Connect]);
        work.local().runs(20).not_in(&[Way::Library])
    }),
    job("update_beside_connections", &[100, 1_000], beside_idle),
    job("update_beside_transactions_local", ROWS, beside_open),
    job("skip_locked_beside_transactions", ROWS, |server, open| {
        skip_locked(server, open, "mail")
    }),
    job("skip_locked_beside_undecided_rows", ROWS, |server, open| {
        skip_locked(server, open, "task")
    }),
    job("first_write_among_tables", TABLES, first_write),
    job("schema_check_of_tables", TABLES, |_, tables| {
        schema_command("check", tables)
    }),
    job("schema_capture_of_tables", TABLES, |server, tables| {
        let work = schema_command("capture", tables);
        match server {
            Server::Postgres => work,
            Server::MariaDb | Server::MySql => work.not_in(&[Way::Proxy, Way::Library]),
        }
    }),
];

const ITEM: &str = "CREATE TABLE item (id bigint PRIMARY KEY, name varchar(100) NOT NULL, \
                    units bigint NOT NULL, shelf int NOT NULL, note varchar(100))";
const UPDATE_ITEM: &str = "UPDATE item SET units = units - 1 WHERE id = $1";

fn list(numbers: RangeInclusive<u32>, entry: impl Fn(u32) -> String) -> String {
    Vec::from_iter(numbers.map(entry)).join(", ")
}

fn insert_items(rows: u32) -> String {
    let row = |id| format!("({id}, 'item {id}', 1000000, {}, 'in stock')", id % 100);
    format!("INSERT INTO item VALUES {}", list(1..=rows, row))
}

/// Work on a table of this many items, which is filled again for each round.
fn with_items(rows: u32, steps: impl Fn(u32) -> Vec<Step> + 'static) -> Work {
    let fill = (rows > 0).then(|| insert_items(rows));
    Work {
        reset: Vec::from_iter(["TRUNCATE item".to_owned()].into_iter().chain(fill)),
        ..Work::new(vec![ITEM.to_owned()], steps)
    }
}

fn on_items(rows: u32, sql: String) -> Work {
    let statement = Statement::text(sql);
    with_items(rows, move |_| vec![Step::Alone(statement.clone())])
}

fn insert(_: Server, rows: u32) -> Work {
    on_items(0, insert_items(rows))
}

/// MariaDB and MySQL have no COPY, so they get an INSERT.
fn copy(server: Server, rows: u32) -> Work {
    if server != Server::Postgres {
        return insert(server, rows);
    }
    let line = |id| format!("{id}\titem {id}\t1000000\t{}\tin stock\n", id % 100);
    let input = String::from_iter((1..=rows).map(line));
    with_items(0, move |_| {
        vec![Step::Copy("COPY item FROM STDIN", input.clone())]
    })
}

fn update(_: Server, rows: u32) -> Work {
    on_items(rows, "UPDATE item SET units = units - 1".to_owned())
}

fn update_listed(_: Server, rows: u32) -> Work {
    let ids = list(1..=rows, |id| id.to_string());
    let sql = format!("UPDATE item SET units = units - 1 WHERE id IN ({ids})");
    on_items(rows, sql)
}

fn delete(_: Server, rows: u32) -> Work {
    on_items(rows, "DELETE FROM item WHERE units > 0".to_owned())
}

fn each_alone(server: Server, count: u32, sql: &'static str) -> impl Fn(u32) -> Vec<Step> {
    move |_| Vec::from_iter((1..=count).map(|id| Step::Alone(Statement::with(server, sql, id))))
}

fn autocommit_inserts(server: Server, count: u32) -> Work {
    let sql = "INSERT INTO item VALUES ($1, 'new', 1, 1, NULL)";
    with_items(0, each_alone(server, count, sql))
}

fn autocommit_updates(server: Server, count: u32) -> Work {
    with_items(count, each_alone(server, count, UPDATE_ITEM)).rolled_back()
}

/// One local transaction that runs these statements for each item.
fn for_each_item(server: Server, count: u32, texts: &[&str]) -> Work {
    let statement = |sql: &str, id| {
        if sql.contains("$1") {
            Statement::with(server, sql, id)
        } else {
            Statement::text(sql)
        }
    };
    let all = (1..=count).flat_map(|id| texts.iter().map(move |sql| statement(sql, id)));
    let all = Vec::from_iter(all);
    with_items(count, move |_| vec![Step::Together(all.clone())])
}

/// Runs a statement for another item each time.
fn on_one_item(server: Server, sql: &'static str) -> Work {
    with_items(1_000, move |run| {
        vec![Step::Alone(Statement::with(server, sql, run % 1_000 + 1))]
    })
}

fn reads(server: Server, clients: u32) -> Work {
    let work = on_one_item(server, "SELECT units FROM item WHERE id = $1");
    Work { clients, ..work }.local().runs(1_000)
}

/// A transaction shaped like TPC-B's, in which all clients update one row.
fn transfers(server: Server, clients: u32) -> Work {
    let mut work = with_items(1_000, move |run| {
        let id = run % 900 + 100;
        let statements = [
            (UPDATE_ITEM, id),
            ("SELECT units FROM item WHERE id = $1", id),
            (UPDATE_ITEM, run % 10 + 2),
            (UPDATE_ITEM, 1),
            ("INSERT INTO history VALUES ($1)", run),
        ];
        let statements = statements.map(|(sql, id)| Statement::with(server, sql, id));
        vec![Step::Together(statements.into())]
    });
    let history = "CREATE TABLE history (id bigint PRIMARY KEY)";
    work.tables.push(history.to_owned());
    Work { clients, ..work }.local().runs(200)
}

/// Text that does not compress well, as few real documents do.
fn random_text(bytes: u32) -> String {
    String::from_iter((0..bytes).map(|_| rand::random_range('a'..='z')))
}

fn counter(server: Server, bytes: u32) -> Work {
    let json = match server {
        Server::Postgres => "jsonb",
        Server::MariaDb | Server::MySql => "json",
    };
    let words = list(1..=bytes / 24, |_| format!("\"{}\"", random_text(20)));
    let tables = vec![
        format!("CREATE TABLE page (id bigint PRIMARY KEY, views bigint NOT NULL, body {json})"),
        format!("INSERT INTO page VALUES (1, 0, '[{words}]')"),
    ];
    let sql = "UPDATE page SET views = views + 1 WHERE id = $1";
    Work::new(tables, each_alone(server, 1, sql)).runs(20)
}

fn insert_bytes(server: Server, bytes: u32) -> Work {
    let blob = match server {
        Server::Postgres => "bytea",
        Server::MariaDb | Server::MySql => "longblob",
    };
    let table = format!("CREATE TABLE file (id bigint PRIMARY KEY, body {blob})");
    let bytes = random_text(bytes).into_bytes();
    Work::new(vec![table], move |run| {
        vec![Step::Alone(Statement {
            bytes: Some(bytes.clone()),
            ..Statement::with(server, "INSERT INTO file VALUES ($1, $2)", run)
        })]
    })
}

/// Twenty UPDATEs of one column of a table with this many.
fn wide_updates(server: Server, columns: u32) -> Work {
    let definitions = list(1..=columns, |n| format!("c{n} int NOT NULL DEFAULT {n}"));
    let rows = list(1..=20, |id| format!("({id})"));
    let tables = vec![
        format!("CREATE TABLE wide (id bigint PRIMARY KEY, {definitions})"),
        format!("INSERT INTO wide (id) VALUES {rows}"),
    ];
    let update = |id| Statement::with(server, "UPDATE wide SET c1 = c1 + 1 WHERE id = $1", id);
    let updates = Vec::from_iter((1..=20).map(update));
    let work = Work::new(tables, move |_| vec![Step::Together(updates.clone())]);
    work.rolled_back().runs(3)
}

fn beside_idle(server: Server, connections: u32) -> Work {
    Work {
        burden: Burden::IdleConnections(connections),
        ..on_one_item(server, UPDATE_ITEM).runs(50)
    }
}

/// Adds a queue whose last tasks are undecided.
fn with_open_tasks(mut work: Work, open: u32) -> Work {
    let rows = list(1..=open + 2_000, |id| format!("({id}, 0)"));
    work.tables.extend([
        "CREATE TABLE task (id bigint PRIMARY KEY, state int NOT NULL)".to_owned(),
        format!("INSERT INTO task VALUES {rows}"),
    ]);
    work.burden = Burden::OpenTransactions(open);
    // Each open transaction would need a held session of its own.
    work.not_in(&[Way::Held])
}

fn beside_open(server: Server, open: u32) -> Work {
    with_open_tasks(on_one_item(server, UPDATE_ITEM), open)
        .local()
        .runs(50)
}

/// Takes jobs from `queue`, which is either the table with the undecided tasks or another one.
fn skip_locked(server: Server, open: u32, queue: &'static str) -> Work {
    let mails = list(1..=2_000, |id| format!("({id}, 0)"));
    let tables = vec![
        "CREATE TABLE mail (id bigint PRIMARY KEY, state int NOT NULL)".to_owned(),
        format!("INSERT INTO mail VALUES {mails}"),
    ];
    let work = Work::new(tables, move |run| {
        let statements = [
            format!(
                "SELECT id FROM {queue} WHERE id > $1 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
            ),
            format!("UPDATE {queue} SET state = 2 WHERE id = $1 + 1"),
        ];
        let statements = statements.map(|sql| Statement::with(server, &sql, run));
        vec![Step::Together(statements.into())]
    });
    with_open_tasks(work, open).runs(20)
}

/// Tables that each reference the one before.
fn many_tables(tables: u32) -> Vec<String> {
    let table = |n: u32| {
        format!(
            "CREATE TABLE t{n} (id bigint PRIMARY KEY, name varchar(100) UNIQUE, parent bigint, \
             FOREIGN KEY (parent) REFERENCES t{} (id))",
            n.saturating_sub(1)
        )
    };
    Vec::from_iter((0..tables).map(table))
}

fn first_write(_: Server, tables: u32) -> Work {
    let insert = |run| Statement::text(format!("INSERT INTO t{run} VALUES (1, 'first', NULL)"));
    let work = Work::new(many_tables(tables), move |run| {
        vec![Step::Alone(insert(run))]
    });
    work.runs(9)
}

fn schema_command(command: &'static str, tables: u32) -> Work {
    let work = Work::new(many_tables(tables), move |_| vec![Step::Schema(command)]);
    work.local().not_in(&[Way::Held, Way::Library])
}
