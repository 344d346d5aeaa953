//! Determines from SQLite's bytecode what a statement writes, or refuses the statement.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use sqlx::{Row as _, SqliteConnection, sqlite::SqliteRow};

use super::{
    catalog::{Catalog, TableInfo, Trigger},
    missed::Target,
};
use crate::{
    at::{
        sqlite::lexer::{Token, one_statement, replaces},
        statement::Unsupported,
    },
    engine::planning::allowed::Allowed,
    error::Error,
};

impl Allowed {
    fn trigger(&self, table: &TableInfo, trigger: &Trigger) -> bool {
        let mut allowed = self.triggers.iter();
        allowed.any(|(t, name)| same_name(t, table) && trigger.name.eq_ignore_ascii_case(name))
    }

    /// Whether other writers may change the column while a branch can still be undone.
    pub(super) fn merges(&self, table: &TableInfo, column: &str) -> bool {
        let mut merges = self.merges.iter();
        merges.any(|(t, name)| same_name(t, table) && name.eq_ignore_ascii_case(column))
    }
}

fn same_name(name: &str, table: &TableInfo) -> bool {
    let name = name.strip_prefix("main.").unwrap_or(name);
    table.name.eq_ignore_ascii_case(name)
}

/// How a statement is run.
#[derive(Debug)]
pub(crate) enum Plan {
    /// The statement changes nothing, and runs unchanged.
    Read,
    /// The statement changes rows of these tables, directly or through triggers or foreign keys.
    Write {
        tables: Vec<Arc<TableInfo>>,
        /// The statement may delete conflicting rows, which fires triggers only if they are
        /// recursive.
        replaces: bool,
        target: OnceLock<Option<Target>>,
    },
}

/// Functions of extensions that come with SQLite and change nothing.
const HARMLESS: &[&str] = &[
    "bm25",
    "fts5_source_id",
    "highlight",
    "match",
    "matchinfo",
    "offsets",
    "rtreecheck",
    "rtreedepth",
    "rtreenode",
    "snippet",
];

/// Built-in functions that have side effects.
const HARMFUL: &[&str] = &["load_extension", "fts3_tokenizer", "optimize"];

/// Plans a statement on a connection whose open transaction sees `catalog`. `log_root` is the root
/// page of the connection's capture log.
pub(super) async fn plan(
    connection: &mut SqliteConnection,
    catalog: &Catalog,
    allowed: &Allowed,
    log_root: Option<i64>,
    sql: &str,
) -> Result<Arc<Plan>, sqlx::Error> {
    if let Some(plan) = catalog.cached_plan(sql) {
        return Ok(plan);
    }
    let tokens = one_statement(sql).map_err(refused)?;
    let plan = if starts_harmlessly(&tokens)? {
        Plan::Read
    } else {
        let explain = sqlx::AssertSqlSafe(format!("EXPLAIN {sql}"));
        let program = sqlx::query(explain)
            .persistent(false)
            .fetch_all(connection)
            .await?;
        let program = Program::read(&program)?;
        program.plan(catalog, allowed, log_root, &tokens)?
    };
    let plan = Arc::new(plan);
    catalog.remember(sql, &plan);
    Ok(plan)
}

fn refused(unsupported: Unsupported) -> Error {
    Error::Statement {
        part: unsupported.part,
        advice: unsupported.advice,
    }
}

fn refuse(part: impl Into<String>, advice: impl Into<String>) -> Error {
    refused(Unsupported::new(part, advice))
}

/// Classifies a statement by its first word: true if it is harmless, false if its bytecode must be
/// inspected, and an error if it may not run. This runs before SQLite sees the statement, because
/// some PRAGMAs take effect as soon as they are parsed.
fn starts_harmlessly(tokens: &[Token<'_>]) -> Result<bool, Error> {
    let word = match tokens.first() {
        None => return Ok(true),
        Some(Token::Word(word)) => word.to_ascii_uppercase(),
        Some(_) => String::new(),
    };
    Err(match word.as_str() {
        "SELECT" | "VALUES" | "WITH" | "INSERT" | "UPDATE" | "DELETE" | "REPLACE" => {
            return Ok(false);
        }
        "EXPLAIN" if !tokens.iter().any(|token| token.is_word("PRAGMA")) => return Ok(true),
        "BEGIN" | "COMMIT" | "END" | "ROLLBACK" | "SAVEPOINT" | "RELEASE" => refuse(
            format!("{word} would bypass AtTransaction, which manages the local transaction"),
            "call its commit or rollback method, or use SAVEPOINT, ROLLBACK TO and RELEASE \
             with a name",
        ),
        "PRAGMA" | "EXPLAIN" => refuse(
            "PRAGMA may change the database or the connection",
            "set it in the pool's connection options, or read it with SELECT … FROM pragma_…",
        ),
        "ATTACH" | "DETACH" => refuse(
            format!("{word} changes the connection"),
            "keep a branch's tables in one database",
        ),
        "CREATE" | "ALTER" | "DROP" | "REINDEX" | "ANALYZE" | "VACUUM" => refuse(
            format!("{word} changes more than rows"),
            "run it outside global transactions",
        ),
        _ => refuse(
            "it does not start like a statement that reads or writes rows",
            "send SELECT, INSERT, UPDATE, DELETE or REPLACE",
        ),
    })
}

/// The relevant parts of the bytecode of a statement, including its triggers and foreign key
/// actions.
#[derive(Debug, Default)]
struct Program {
    /// The databases that the statement writes to.
    databases: BTreeSet<i64>,
    /// The database and root page of each b-tree that the statement opens for writing or clears.
    written: BTreeSet<(i64, i64)>,
    functions: BTreeSet<String>,
    virtual_write: bool,
    /// The name of an opcode in the program that changes something other than rows, if there is
    /// one.
    other: Option<String>,
}

impl Program {
    fn read(rows: &[SqliteRow]) -> Result<Self, sqlx::Error> {
        let mut program = Self::default();
        for row in rows {
            let operation: String = row.try_get_unchecked("opcode")?;
            let number = |name: &str| row.try_get_unchecked::<i64, _>(name);
            match operation.as_str() {
                "Transaction" if number("p2")? != 0 => {
                    program.databases.insert(number("p1")?);
                }
                // This flag means that the root page is in a register, as in statements that create
                // tables.
                "OpenWrite" if number("p5")? & 0x10 != 0 => program.other = Some(operation),
                "OpenWrite" => {
                    program.written.insert((number("p3")?, number("p2")?));
                }
                "Clear" => {
                    program.written.insert((number("p2")?, number("p1")?));
                }
                "VUpdate" | "VCreate" | "VDestroy" | "VRename" | "VBegin" => {
                    program.virtual_write = true;
                }
                "Function" | "PureFunc" | "AggStep" | "AggStep1" | "AggInverse" => {
                    let called: Option<String> = row.try_get_unchecked("p4")?;
                    let called = called.unwrap_or_default();
                    let name = called.rsplit_once('(').map_or(&*called, |(name, _)| name);
                    program.functions.insert(name.to_ascii_lowercase());
                }
                "AutoCommit" | "Savepoint" | "Vacuum" | "IncrVacuum" | "JournalMode"
                | "Checkpoint" | "SetCookie" | "CreateBtree" | "Destroy" | "ParseSchema"
                | "DropTable" | "DropIndex" | "DropTrigger" | "SqlExec" | "LoadAnalysis"
                | "Expire" | "MaxPgcnt" => program.other = Some(operation),
                _ => {}
            }
        }
        Ok(program)
    }

    fn plan(
        mut self,
        catalog: &Catalog,
        allowed: &Allowed,
        log_root: Option<i64>,
        tokens: &[Token<'_>],
    ) -> Result<Plan, Error> {
        self.check_functions(catalog, allowed)?;
        if self.virtual_write {
            return Err(refuse(
                "it writes to a virtual table, directly or through a trigger",
                "write to that table outside the global transaction",
            ));
        }
        if let Some(other) = &self.other {
            return Err(refuse(
                format!("the operation {other} changes more than rows"),
                "run it outside global transactions",
            ));
        }
        // Ignore the writes to this library's own capture log.
        if let Some(root) = log_root {
            self.written.remove(&(1, root));
            if !self.written.iter().any(|(database, _)| *database == 1) {
                self.databases.remove(&1);
            }
        }
        if self.databases.is_empty() && self.written.is_empty() {
            return Ok(Plan::Read);
        }
        if let Some(database) = self.other_database() {
            return Err(refuse(
                format!("it writes to {database}"),
                "write only to tables of the main database, and use WITH for intermediate results",
            ));
        }
        self.write(catalog, allowed, tokens)
    }

    fn other_database(&self) -> Option<&'static str> {
        let written = self.written.iter().map(|(database, _)| *database);
        let other = self
            .databases
            .iter()
            .copied()
            .chain(written)
            .find(|&d| d != 0)?;
        Some(if other == 1 {
            "a temporary table"
        } else {
            "an attached database"
        })
    }

    fn check_functions(&self, catalog: &Catalog, allowed: &Allowed) -> Result<(), Error> {
        for name in &self.functions {
            let known = catalog.functions.contains(name) || HARMLESS.contains(&&**name);
            if (!known || HARMFUL.contains(&&**name)) && !allowed.functions.contains(name) {
                return Err(refuse(
                    format!("the function {name} may write"),
                    format!(
                        "if it only reads, allow it with \
                         `AtPool::builder(url).allow_function({name:?})`"
                    ),
                ));
            }
        }
        Ok(())
    }

    fn write(
        &self,
        catalog: &Catalog,
        allowed: &Allowed,
        tokens: &[Token<'_>],
    ) -> Result<Plan, Error> {
        let mut tables = BTreeMap::new();
        let mut sequence = false;
        for &(_, root) in &self.written {
            match catalog.by_root(root) {
                Some(table) => {
                    tables.insert(table.root, Arc::clone(table));
                }
                None if catalog.sequence == Some(root) => sequence = true,
                None => {
                    return Err(refuse(
                        "it writes to one of SQLite's internal tables",
                        "change it outside global transactions",
                    ));
                }
            }
        }
        let tables: Vec<Arc<TableInfo>> = tables.into_values().collect();
        if tables.is_empty() {
            return Err(refuse(
                "SQLite does not report which table it writes to",
                "write only to tables of this database",
            ));
        }
        let names: BTreeSet<String> = tokens.iter().filter_map(Token::name).collect();
        let views: Vec<&Trigger> = involved_views(catalog, &tables, &names);
        let triggers = || {
            tables
                .iter()
                .flat_map(|t| &t.triggers)
                .chain(views.iter().copied())
        };
        let by_name = |name: &str| {
            names.contains(name) || triggers().any(|trigger| trigger.words.contains(name))
        };
        if sequence && by_name("sqlite_sequence") {
            return Err(refuse(
                "it writes to sqlite_sequence",
                "change it outside global transactions, because AUTOINCREMENT values are \
                 never rolled back",
            ));
        }
        for table in &tables {
            check_table(table, allowed)?;
        }
        let replaces = replaces(tokens)
            || tables.iter().any(|table| table.replaces)
            || triggers().any(|trigger| trigger.replaces);
        if replaces {
            check_replace(&tables, triggers().next())?;
        }
        let target = OnceLock::new();
        Ok(Plan::Write {
            tables,
            replaces,
            target,
        })
    }
}

/// Capturing the rows that REPLACE deletes needs recursive triggers. So there must be no
/// application trigger, which could then fire when it otherwise would not.
fn check_replace(tables: &[Arc<TableInfo>], trigger: Option<&Trigger>) -> Result<(), Error> {
    let advice = "use INSERT … ON CONFLICT DO UPDATE, or DELETE and INSERT";
    if let Some(trigger) = trigger {
        return Err(refuse(
            format!(
                "it combines REPLACE (in the statement, a constraint or a trigger) with the \
                 trigger {} on {}",
                trigger.name, trigger.table
            ),
            advice,
        ));
    }
    if let Some(table) = tables.iter().find(|table| table.cascades_to_itself()) {
        return Err(Error::Table {
            table: format!("main.{}", table.name),
            part: "its self-referencing foreign key changes other rows when REPLACE deletes one"
                .to_owned(),
            advice: advice.to_owned(),
        });
    }
    Ok(())
}

/// The triggers of the views that the statement may write to: views named in the statement or in a
/// trigger that may run. The result may include too many, but never too few.
fn involved_views<'a>(
    catalog: &'a Catalog,
    tables: &[Arc<TableInfo>],
    names: &BTreeSet<String>,
) -> Vec<&'a Trigger> {
    let named = |view: &str| {
        let mut triggers = tables.iter().flat_map(|table| &table.triggers);
        let mut views = catalog.view_triggers.iter();
        names.contains(view)
            || triggers.any(|trigger| trigger.words.contains(view))
            || views.any(|trigger| trigger.table != view && trigger.words.contains(view))
    };
    let views = catalog.view_triggers.iter();
    views.filter(|trigger| named(&trigger.table)).collect()
}

fn check_table(table: &TableInfo, allowed: &Allowed) -> Result<(), Error> {
    let refuse = |part: String, advice: &str| Error::Table {
        table: format!("main.{}", table.name),
        part,
        advice: advice.to_owned(),
    };
    if let Some((part, advice)) = &table.obstacle {
        return Err(refuse(part.clone(), advice));
    }
    let mut triggers = table.triggers.iter();
    if let Some(trigger) = triggers.find(|t| t.before && !allowed.trigger(table, t)) {
        return Err(refuse(
            format!(
                "its trigger {} runs BEFORE the change, so an undo cannot keep it from firing",
                trigger.name
            ),
            &format!(
                "make it an AFTER trigger, or, if it only checks values, allow it with \
                 `AtPool::builder(url).allow_trigger({:?}, {:?})`",
                table.name, trigger.name
            ),
        ));
    }
    Ok(())
}
