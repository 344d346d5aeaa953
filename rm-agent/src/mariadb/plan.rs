//! Plans a statement for a global transaction: analyzes it, checks it against the catalog, rewrites
//! it and caches the result.

mod checks;
mod joins;
mod outline;
mod reads;
mod renewal;
mod tables;
mod views;

use std::{
    borrow::Cow,
    collections::HashMap,
    sync::{Arc, OnceLock},
    time::Instant,
};

use parking_lot::Mutex;
use sqlx::{MySqlConnection, MySqlPool};

use super::{
    catalog::{TableInfo, objects::Objects, references::References},
    change::ChangePlan,
    definitions::Assumed,
    images,
    insert::InsertPlan,
    locking::LockingPlan,
    server::Server,
    triggers,
    view::SimpleView,
};
use crate::{
    at::{
        cascade::{Cascade, Effect, Walk},
        codec::UndoRecord,
        mysql::{
            NO_LIMIT, analysis, quote_qualified,
            statement::{Analysis, Write},
        },
        statement::TableName,
        table::Table,
    },
    clock,
    engine::planning::{
        allowed::{Allowed, through_cascade},
        metadata_cache::MetadataCache,
        renewal::Renewal,
    },
    error::Error,
    limits,
};

pub(super) use checks::deletes;
use checks::{check_obstacle, check_reached, check_write, update_of};

/// How a statement is run.
#[derive(Debug)]
pub(crate) enum Plan {
    /// The statement runs unchanged.
    Read,
    /// The statement also returns the keys of the locked rows, in trailing columns.
    Locking(LockingPlan),
    /// The agent captures images of the changed rows.
    Write(WritePlan),
    /// Like `Write`, for a write that assigns a column which is referenced with an ON UPDATE
    /// action.
    WriteReferenced(WritePlan, Cascade),
}

impl Plan {
    /// The table in which the statement takes turns at the rows that it names.
    pub(super) fn table_for_turns(&self) -> Option<&Table> {
        match self {
            Self::Read => None,
            Self::Locking(read) => read.tables.first().map(Arc::as_ref),
            Self::Write(WritePlan::Change(change)) if change.adds_only.is_some() => None,
            Self::Write(write) | Self::WriteReferenced(write, _) => Some(write.table()),
        }
    }
}

/// The plan for a write and the capture of its row images.
#[derive(Debug)]
pub(crate) enum WritePlan {
    Change(Box<ChangePlan>),
    Insert(Box<InsertPlan>),
}

impl WritePlan {
    pub(super) fn table(&self) -> &Table {
        match self {
            Self::Change(plan) => &plan.table,
            Self::Insert(plan) => &plan.table,
        }
    }

    pub(super) fn assumed(&self) -> &Assumed {
        match self {
            Self::Change(plan) => &plan.assumed,
            Self::Insert(plan) => &plan.assumed,
        }
    }

    /// The view through which the statement writes.
    pub(super) fn view(&self) -> Option<&SimpleView> {
        match self {
            Self::Change(plan) => plan.view.as_deref(),
            Self::Insert(plan) => plan.view.as_deref(),
        }
    }
}

/// Plans statements and caches the plans.
#[derive(Debug)]
pub(super) struct Planner {
    allowed: Allowed,
    plans: MetadataCache<Arc<str>, Arc<Plan>>,
    tables: MetadataCache<TableName, Arc<TableInfo>>,
    /// The views that statements write or lock.
    views: MetadataCache<TableName, Arc<SimpleView>>,
    /// The names that are known to be safe to use: tables, and views and functions that cannot write.
    /// The value says whether the name is a view.
    harmless: MetadataCache<reads::Used, bool>,
    /// Foreign keys, by the schema that they reference.
    references: MetadataCache<String, Arc<References>>,
    /// All tables, views, triggers and routines, for ordinary statements.
    objects: MetadataCache<(), Arc<Objects>>,
    /// The pool on which `tables`, `harmless` and `references` are renewed in the background.
    background: Option<MySqlPool>,
    renewal: Renewal,
    /// The metadata that a renewal has last read for each table, and the evidence for it.
    confirmed: Mutex<HashMap<FullName, (renewal::Evidence, Arc<TableInfo>)>>,
    /// Tables with triggers that the application has not allowed. They are checked again at commit,
    /// because only then is it known which triggers the undo would fire.
    guarded: Mutex<HashMap<FullName, Arc<TableInfo>>>,
    /// A stable number for each table name, by which a branch matches up the images of the same
    /// table.
    numbers: Mutex<HashMap<FullName, u32>>,
    server: OnceLock<Server>,
}

/// How recent the table metadata is on which a plan is based.
struct Age {
    /// When the planning began.
    began: Instant,
    /// When the oldest metadata that the plan relies on was read.
    oldest: Instant,
    /// Tables are read again, even if they are cached.
    distrusts_cache: bool,
    assumed: Assumed,
}

impl Age {
    fn now() -> Self {
        let began = clock::now();
        Self {
            began,
            oldest: began,
            distrusts_cache: false,
            assumed: Assumed::default(),
        }
    }

    fn rely_on(&mut self, read: Instant) {
        self.oldest = self.oldest.min(read);
    }
}

/// A table's schema and name.
type FullName = (Arc<str>, Arc<str>);

fn full_name(table: &Table) -> FullName {
    (Arc::clone(&table.schema), Arc::clone(&table.name))
}

pub(super) fn refuse(part: impl Into<String>, advice: impl Into<String>) -> Error {
    Error::Statement {
        part: part.into(),
        advice: advice.into(),
    }
}

impl Planner {
    /// Creates a planner. `background` is the pool on which metadata is renewed before it expires.
    pub(super) fn new(allowed: Allowed, background: Option<MySqlPool>) -> Arc<Self> {
        Arc::new(Self {
            allowed,
            background,
            renewal: Renewal::default(),
            plans: MetadataCache::new(limits::MAX_REMEMBERED_STATEMENTS),
            tables: MetadataCache::new(limits::MAX_REMEMBERED_TABLES),
            views: MetadataCache::new(limits::MAX_REMEMBERED_TABLES),
            harmless: MetadataCache::new(limits::MAX_REMEMBERED_TABLES),
            references: MetadataCache::new(limits::MAX_REMEMBERED_TABLES),
            objects: MetadataCache::new(1),
            confirmed: Mutex::default(),
            guarded: Mutex::default(),
            numbers: Mutex::default(),
            server: OnceLock::new(),
        })
    }

    /// Whether the server is MariaDB or MySQL. It is queried only once.
    pub(super) async fn server(&self, connection: &mut MySqlConnection) -> Result<Server, Error> {
        if let Some(server) = self.server.get() {
            return Ok(*server);
        }
        let asked = Server::of(connection).await;
        let server = asked.map_err(Error::database("querying the server version"))?;
        Ok(*self.server.get_or_init(|| server))
    }

    /// Whether the server is already known to be of this kind.
    pub(super) fn is_on(&self, server: Server) -> bool {
        self.server.get() == Some(&server)
    }

    /// The cached plan for a statement, if it has not expired. Needs no connection.
    pub(super) fn cached_plan(&self, sql: &str) -> Option<Arc<Plan>> {
        self.plans.peek(sql)
    }

    /// Plans a statement. Metadata that is not cached is read over `connection`.
    pub(super) async fn plan(
        self: &Arc<Self>,
        sql: &str,
        connection: &mut MySqlConnection,
    ) -> Result<Arc<Plan>, Error> {
        match self.current_plan(sql) {
            Some(plan) => Ok(plan),
            None => self.replan(sql, connection).await,
        }
    }

    /// The cached plan for a statement, unless the caller has to [`replan`](Self::replan) it.
    pub(super) fn current_plan(&self, sql: &str) -> Option<Arc<Plan>> {
        self.plans.get(sql).map(|(plan, _)| plan)
    }

    pub(super) async fn replan(
        self: &Arc<Self>,
        sql: &str,
        connection: &mut MySqlConnection,
    ) -> Result<Arc<Plan>, Error> {
        let (plan, read) = self.plan_once(sql, connection).await?;
        if sql.len() <= limits::MAX_REMEMBERED_SQL_BYTES {
            self.plans.insert(Arc::from(sql), Arc::clone(&plan), read);
        }
        Ok(plan)
    }

    /// Plans a statement without caching the plan. Also returns when its oldest metadata was read.
    pub(super) async fn plan_once(
        self: &Arc<Self>,
        sql: &str,
        connection: &mut MySqlConnection,
    ) -> Result<(Arc<Plan>, Instant), Error> {
        self.renewal.start(self);
        let mut age = Age::now();
        let mut plan = Box::pin(self.analyze(sql, connection, &mut age)).await;
        // The statement may be written for a definition that is newer than the cached one.
        if matches!(plan, Err(Error::Statement { .. } | Error::Table { .. }))
            && age.oldest < age.began
        {
            age = Age {
                distrusts_cache: true,
                ..Age::now()
            };
            plan = Box::pin(self.analyze(sql, connection, &mut age)).await;
        }
        let mut plan = plan?;
        if let Plan::Write(write) | Plan::WriteReferenced(write, _) = &mut plan {
            match write {
                WritePlan::Change(change) => change.assumed = age.assumed,
                WritePlan::Insert(insert) => insert.assumed = age.assumed,
            }
        }
        Ok((Arc::new(plan), age.oldest))
    }

    async fn analyze(
        &self,
        sql: &str,
        connection: &mut MySqlConnection,
        age: &mut Age,
    ) -> Result<Plan, Error> {
        let mut sql = Cow::from(sql);
        let plan = loop {
            match analysis::analyse(&sql).map_err(|found| refuse(found.part, found.advice))? {
                Analysis::Read(mut uses) => {
                    // Only a plain read runs exactly once, and as it was written.
                    uses.functions.retain(|call| !call.is_for_named_locks());
                    self.check_uses(&uses, connection, age).await?;
                    break Plan::Read;
                }
                Analysis::Locking(read) => {
                    self.check_uses(&read.uses, connection, age).await?;
                    let (mut tables, mut has_view) = (Vec::new(), false);
                    for locked in &read.tables {
                        let (info, view) = self.target(&locked.table, connection, age).await?;
                        check_obstacle(&info)?;
                        has_view |= view.is_some();
                        tables.push(Arc::clone(&info.table));
                    }
                    break Plan::Locking(LockingPlan::new(&sql, &read, tables, has_view));
                }
                Analysis::Write(write) => {
                    break self.plan_write(&sql, write, connection, age).await?;
                }
                Analysis::Unqualified(update) => {
                    sql = self.qualify(&sql, &update, connection, age).await?.into();
                }
            }
        };
        Ok(plan)
    }

    async fn plan_write(
        &self,
        sql: &str,
        mut write: Box<Write>,
        connection: &mut MySqlConnection,
        age: &mut Age,
    ) -> Result<Plan, Error> {
        let has_view = self.check_uses(&write.uses, connection, age).await?;
        let (info, view) = self.target(&write.table, connection, age).await?;
        if let Some(view) = &view {
            view.translate(&mut write, &info.table)?;
        }
        let (write, info) = (&*write, &info);
        check_write(&self.allowed, write, info)?;
        let table = &info.table;
        age.assumed.deletes = deletes(write);
        let deleted = if deletes(write) {
            self.cascade(table, &Effect::Delete, connection, age)
                .await?
        } else {
            None
        };
        if deleted.is_some() && write.insert.is_some() && info.server == Server::MySql {
            // The agent runs a REPLACE by always deleting the old row, but MySQL 9.7 does not
            // always delete it.
            return Err(refuse(
                "whether REPLACE runs the table's ON DELETE actions depends on MySQL's version",
                "use INSERT … ON DUPLICATE KEY UPDATE, or DELETE and INSERT",
            ));
        }
        let plan = match &write.insert {
            Some(parts) => WritePlan::Insert(
                InsertPlan::new(sql, write, parts, info, view, deleted, &self.allowed)?.into(),
            ),
            None => WritePlan::Change(
                ChangePlan::new(sql, write, info, view, deleted, has_view, &self.allowed)?.into(),
            ),
        };
        let Some(effect) = update_of(write, table) else {
            return Ok(Plan::Write(plan));
        };
        let updated = self.cascade(table, &effect, connection, age);
        Ok(match updated.await {
            Ok(None) => Plan::Write(plan),
            Ok(Some(cascade)) => Plan::WriteReferenced(plan, cascade),
            Err(why @ Error::Table { .. }) => {
                Plan::WriteReferenced(plan, Cascade::refused(table, &effect, &why))
            }
            Err(error) => return Err(error),
        })
    }

    /// Reads and checks the tables that foreign key actions reach from this delete or update.
    async fn cascade(
        &self,
        table: &Arc<Table>,
        effect: &Effect,
        connection: &mut MySqlConnection,
        age: &mut Age,
    ) -> Result<Option<Cascade>, Error> {
        let mut walk = Walk::new(table, effect);
        while let Some(reached) = walk.next_key() {
            let child = self.table(&reached.table, connection, age).await?;
            check_reached(&self.allowed, &child, &reached.effect)
                .map_err(|why| through_cascade(table, why))?;
            let untouched = match &reached.effect {
                Effect::Update(assigned) => images::untouched(&child, assigned, &self.allowed),
                Effect::Delete => Vec::new(),
            };
            walk.visit(reached, &child.table, untouched);
        }
        Ok(walk.finish()?)
    }

    fn guard(&self, info: &Arc<TableInfo>) {
        let name = full_name(&info.table);
        let mut guarded = self.guarded.lock();
        match self.allowed.unknown_triggers(info).next() {
            Some(_) => guarded.insert(name, Arc::clone(info)),
            None => guarded.remove(&name),
        };
    }

    /// Whether a branch may commit: its undo must fire no trigger that may write elsewhere.
    pub(super) fn check_undo(&self, record: &UndoRecord) -> Result<(), Error> {
        let guarded = self.guarded.lock();
        record.tables.iter().try_for_each(|undo| {
            let name = (Arc::clone(&undo.schema), Arc::clone(&undo.name));
            match guarded.get(&name) {
                Some(info) => self
                    .allowed
                    .check_triggers(info, triggers::by_undo(undo, info)),
                None => Ok(()),
            }
        })
    }
}

/// The query that reads and locks whole rows. It sees their latest versions, regardless of the
/// transaction's snapshot.
pub(super) fn read_sql(table: &Table, condition: &str) -> String {
    read_with_hint(table, "", condition)
}

/// Like [`read_sql`], for a condition on the primary key. In a small table, the server would rather
/// scan all rows or an index that covers them, and lock whatever it scans.
pub(super) fn read_by_key_sql(table: &Table, condition: &str) -> String {
    if table.has_primary_index {
        read_with_hint(table, " FORCE INDEX (PRIMARY)", condition)
    } else {
        read_sql(table, condition)
    }
}

fn read_with_hint(table: &Table, hint: &str, condition: &str) -> String {
    format!(
        "SELECT {} FROM {}{hint} WHERE {condition} {NO_LIMIT} FOR UPDATE",
        images::outputs(table).join(", "),
        quote_qualified(&table.schema, &table.name),
    )
}

/// SQL conditions that are always true, and that use up bound parameters which a statement does not
/// need.
pub(super) fn consume_parameters(parameters: usize) -> Vec<&'static str> {
    vec!["ISNULL(?) >= 0"; parameters]
}
