//! The clients' toy language.

use accede_proto::Xid;
use accede_proxy_wire::{
    Scope,
    postgres::held::{Access, Argument, Kind, Modes, Query, Select, Set, Simple, Sql},
};
use bytes::Bytes;

pub(super) const TABLE: &str = "t";

/// Picks a statement. `unique` becomes its row or its value, and the XID 0 stands for `local`.
pub(super) fn statement(choice: u8, client: usize, xid: u64, unique: usize) -> String {
    match choice % 16 {
        0 => format!("xid {xid}"),
        1 | 2 => "BEGIN".to_owned(),
        3 => "COMMIT".to_owned(),
        4 => "ROLLBACK".to_owned(),
        5 => "SAVEPOINT s".to_owned(),
        6 => "ROLLBACK TO s".to_owned(),
        7 => "fail".to_owned(),
        8 => format!("set tenant {unique}"),
        9 => format!("set-local tenant {unique}"),
        10 => format!("set role {unique}"),
        11 | 12 => format!("write {unique}"),
        _ => format!("read {client}"),
    }
}

pub(super) fn classify(text: &Bytes, reads_wait: bool) -> Sql {
    let mut sql = Sql {
        text: text.clone(),
        ..Sql::default()
    };
    let text = String::from_utf8_lossy(text);
    match text.split(' ').collect::<Vec<_>>()[..] {
        ["xid", number] => {
            let xid = number.parse().ok().and_then(Xid::from_u64);
            sql.kind = Kind::SetScope(xid.map_or(Scope::Local, Scope::Global));
        }
        ["BEGIN"] => sql.kind = Kind::Begin(Modes::default()),
        [end @ ("COMMIT" | "ROLLBACK")] => {
            sql.kind = Kind::End {
                commits: end == "COMMIT",
                chains: false,
            }
        }
        ["SAVEPOINT", name] => sql.kind = Kind::Savepoint(name.to_owned()),
        ["ROLLBACK", "TO", name] => sql.kind = Kind::RollbackTo(name.to_owned()),
        [verb @ ("set" | "set-local"), name, _] => sql.sets.push(Set {
            name: Argument::Constant(name.to_owned()),
            is_local: Argument::Constant((verb == "set-local").to_string()),
            resets: false,
        }),
        ["write", _] => sql.access = Access::Write,
        _ => (sql.access, sql.query) = (Access::Read, reads_wait.then(|| query(text.len()))),
    }
    sql
}

fn query(length: usize) -> Query {
    let select = Select {
        with: 0..0,
        columns: 0..length,
        source: 0..0,
        limit: None,
        needs_one_row: false,
        tables: vec![(TABLE.to_owned(), 0..0)],
    };
    Query {
        span: 0..0,
        selects: vec![select],
        simple: Some(Simple {
            shape: 0,
            is_aggregate: false,
        }),
    }
}
