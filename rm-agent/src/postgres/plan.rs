//! Plans a statement for a global transaction: analyzes it, checks it against the catalog, rewrites
//! it and caches the result.

mod functions;
mod names;
mod reached;
mod renewal;
mod restorable;
mod undo;
mod write;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

use parking_lot::Mutex;
use sqlx::{PgConnection, PgPool};

use super::{
    capture::{Setup, report::TableId},
    catalog::{self, TableInfo, Writes},
    missed::Misses,
    unparsed::PlannedSearch,
    values::for_table,
};
use crate::{
    at::{
        named::{RowSelection, postgres::named_images},
        postgres::{
            analysis,
            rewrite::rewrite_locking,
            searches::searches,
            skim::{has_word, skim},
        },
        statement::{Analysis, LockingRead, TableName, Unsupported, Wait},
        table::Table,
    },
    clock,
    engine::planning::{
        allowed::{Allowed, table_refusal},
        metadata_cache::MetadataCache,
    },
    error::Error,
    limits,
};

pub(super) use names::Sets;
use reached::Reached;
pub(super) use renewal::RenewalTarget;
pub(super) use restorable::rejected;
pub(super) use write::WritePlan;

/// The advice for everything that only the capture can record.
pub(super) const INSTALL_CAPTURE: &str = "run `accede schema capture URL`";

/// How the agent runs one SQL text inside a global transaction.
#[derive(Debug)]
pub(crate) enum Plan {
    /// The statement runs unchanged.
    Read,
    /// The statement runs unchanged and reads no rows: LOCK, SET or SHOW.
    Command,
    /// The statement runs unchanged, but sets a parameter that affects later statements.
    Setting(Sets),
    /// A locking read, rewritten to return the locked rows' images in its last columns, one per
    /// table.
    Locking {
        sql: Arc<str>,
        tables: Vec<Arc<Table>>,
        /// The same tables, as the images show them.
        imaged: Vec<Arc<Table>>,
        wait: Wait,
        misses: Misses,
        /// See [`LockingRead::locks_only_keys`].
        locks_only_keys: bool,
        /// See [`Plan::needs_more_privileges`].
        needs_more_privileges: bool,
    },
    /// A write, rewritten to return the changed rows' images in its last columns.
    Write(Box<WritePlan>),
    /// The statement runs unchanged, and then waits for the rows that these parts of it have missed.
    Unparsed(Vec<PlannedSearch>),
    /// Runs the inner plan with the capture on, because it may write rows that its text does not
    /// show.
    Captured(Box<Plan>),
    /// Runs the inner plan, and fails if more rows were written than it reports. Used without the
    /// capture, when the named function is declared not to write but might.
    Counted(Box<Plan>, String),
}

impl Plan {
    /// Whether the database may refuse the rewritten statement, which reads whole rows, although it
    /// would accept the original.
    fn needs_more_privileges(&self) -> bool {
        match self {
            Self::Write(write) => write.needs_more_privileges,
            Self::Locking {
                needs_more_privileges,
                ..
            } => *needs_more_privileges,
            Self::Captured(plan) | Self::Counted(plan, _) => plan.needs_more_privileges(),
            _ => false,
        }
    }
}

/// Plans statements and caches the plans.
#[derive(Debug)]
pub(super) struct Planner {
    shared: Arc<Shared>,
    /// This planner is for statements under the session's own role and search path.
    is_of_session: bool,
    plans: MetadataCache<Arc<str>, Arc<Plan>>,
    tables: MetadataCache<TableName, Arc<TableInfo>>,
    reached: Reached,
    /// The functions that each view calls; empty for a table.
    functions_of_views: MetadataCache<TableName, Arc<[String]>>,
    /// The planners for statements under other roles and search paths.
    others: Mutex<HashMap<String, Arc<Planner>>>,
}

/// The planner state that does not depend on a statement's role and search path.
#[derive(Debug)]
struct Shared {
    allowed: Allowed,
    /// The connections that undo rows.
    undoer: PgPool,
    functions: MetadataCache<String, Writes>,
    setup: MetadataCache<(), Arc<Setup>>,
    /// The metadata of the tables in which the capture has reported writes.
    written: MetadataCache<TableId, Arc<TableInfo>>,
    versions: tokio::sync::Mutex<renewal::Versions>,
    /// The results of queries on `undoer`, by query text.
    undoer_answers: MetadataCache<String, Option<(String, String)>>,
    /// The tables that have triggers.
    with_triggers: Mutex<HashMap<TableName, Arc<TableInfo>>>,
    /// The tables and triggers for which a warning has been logged.
    warned: Mutex<HashSet<(u32, String)>>,
}

/// The state of planning one statement.
struct Planning<'a> {
    planner: &'a Planner,
    connection: &'a mut PgConnection,
    /// When the oldest metadata used for this plan was read.
    since: Instant,
    /// Set if the statement needs the capture: the error to return if that is not installed.
    needs_capture: Option<Error>,
    /// The error to return if one of the statement's tables cannot be recorded by the capture.
    defeats_capture: Option<Error>,
    /// A function that the statement calls, which may write although it is declared not to.
    undeclared: Option<String>,
    /// The statement fires an allowed trigger that may write to other rows.
    hides_writes: bool,
    /// See [`WritePlan::stamps`].
    stamps: Vec<(Arc<Table>, i64)>,
}

fn catalog_error(error: sqlx::Error) -> Error {
    Error::database("reading the catalog")(error)
}

impl Planner {
    pub(super) fn new(allowed: Allowed, undoer: PgPool) -> Self {
        let shared = Shared {
            allowed,
            undoer,
            functions: MetadataCache::new(limits::MAX_REMEMBERED_FUNCTIONS),
            setup: MetadataCache::new(1),
            written: MetadataCache::new(limits::MAX_REMEMBERED_TABLES),
            versions: tokio::sync::Mutex::default(),
            undoer_answers: MetadataCache::new(
                undo::QUERIES_PER_TABLE * limits::MAX_REMEMBERED_TABLES,
            ),
            with_triggers: Mutex::default(),
            warned: Mutex::default(),
        };
        Self::sharing(Arc::new(shared), true)
    }

    fn sharing(shared: Arc<Shared>, is_of_session: bool) -> Self {
        Self {
            shared,
            is_of_session,
            plans: MetadataCache::new(limits::MAX_REMEMBERED_STATEMENTS),
            tables: MetadataCache::new(limits::MAX_REMEMBERED_TABLES),
            reached: Reached::default(),
            functions_of_views: MetadataCache::new(limits::MAX_REMEMBERED_TABLES),
            others: Mutex::default(),
        }
    }

    /// The cached plan of a statement, if it is fresh. Needs no connection.
    pub(super) fn cached_plan(&self, sql: &str) -> Option<Arc<Plan>> {
        self.plans.peek(sql)
    }

    /// Plans a statement. Metadata that is not cached is read over `connection`.
    pub(super) async fn plan(
        &self,
        sql: &str,
        connection: &mut PgConnection,
    ) -> Result<Arc<Plan>, Error> {
        if let Some((plan, _)) = self.plans.get(sql) {
            return Ok(plan);
        }
        let mut planning = self.planning(connection);
        let plan = planning.statement(sql).await?;
        let plan = Arc::new(planning.guard(plan).await?);
        if sql.len() <= limits::MAX_REMEMBERED_SQL_BYTES {
            let since = planning.since;
            self.plans.insert(Arc::from(sql), Arc::clone(&plan), since);
        }
        Ok(plan)
    }

    /// Like [`plan`](Self::plan), but a statement that a branch must not run, although it writes and
    /// locks no rows, counts as a read. There is no plan if the role may not read the images.
    pub(super) async fn plan_ordinary(
        &self,
        sql: &str,
        connection: &mut PgConnection,
    ) -> Result<Arc<Plan>, Error> {
        match self.plan(sql, connection).await {
            Err(Error::Statement { .. }) if self.planning(connection).spares_rows(sql).await? => {
                Ok(Arc::new(Plan::Read))
            }
            Ok(plan) if plan.needs_more_privileges() => Err(Error::Statement {
                part: "its role may not read the whole rows".to_owned(),
                advice: String::new(),
            }),
            plan => plan,
        }
    }

    /// Whether the capture is installed, as of a few seconds ago.
    pub(super) async fn has_capture(&self, connection: &mut PgConnection) -> Result<bool, Error> {
        Ok(self.planning(connection).setup().await?.installed)
    }

    /// The metadata of a table that the capture has reported. Fails if its rows cannot be undone.
    pub(super) async fn captured_table(
        &self,
        id: TableId,
        connection: &mut PgConnection,
    ) -> Result<Arc<TableInfo>, Error> {
        let info = self.written_table(id, connection).await?;
        check_obstacle(&info)?;
        check_capturable(&info)?;
        Ok(info)
    }

    /// The metadata of a table that the capture has reported, whether or not its rows can be
    /// undone. A migration changes `id`, so the cache is never stale.
    pub(super) async fn written_table(
        &self,
        id @ (oid, _): TableId,
        connection: &mut PgConnection,
    ) -> Result<Arc<TableInfo>, Error> {
        if let Some((info, _)) = self.shared.written.get(&id) {
            return Ok(info);
        }
        let changed = || Error::TableChanged {
            table: format!("with oid {oid}"),
        };
        let read = clock::now();
        let name = catalog::name_of(connection, oid).await;
        let name = name.map_err(catalog_error)?.ok_or_else(changed)?;
        let info = self.planning(connection).read_table(&name).await?;
        if info.table.oid != oid {
            return Err(changed());
        }
        self.shared.written.insert(id, Arc::clone(&info), read);
        Ok(info)
    }

    /// The result of [`captured_table`](Self::captured_table), if that would succeed without a query.
    pub(super) fn cached_table(&self, id: TableId) -> Option<Arc<TableInfo>> {
        let (info, _) = self.shared.written.get(&id)?;
        (check_obstacle(&info).is_ok() && check_capturable(&info).is_ok()).then_some(info)
    }

    /// Caches a table's metadata again with a fresh timestamp. For a table that the branch has
    /// locked with LOCK TABLE, which can be neither altered nor reread meanwhile.
    pub(super) fn renew_written(&self, id: TableId, info: Arc<TableInfo>) {
        self.shared.written.insert(id, info, clock::now());
    }

    /// Clears all table metadata and plans, after a table has turned out to be changed.
    pub(super) fn forget(&self) {
        self.plans.forget();
        self.tables.forget();
        self.reached.forget();
        self.functions_of_views.forget();
        self.shared.written.forget();
        self.shared.setup.forget();
        self.others.lock().values().for_each(|other| other.forget());
    }

    fn planning<'a>(&'a self, connection: &'a mut PgConnection) -> Planning<'a> {
        Planning {
            planner: self,
            connection,
            since: clock::now(),
            needs_capture: None,
            defeats_capture: None,
            undeclared: None,
            hides_writes: false,
            stamps: Vec::new(),
        }
    }
}

impl Planning<'_> {
    async fn statement(&mut self, sql: &str) -> Result<Plan, Error> {
        let analysis = match analysis::analyse(sql) {
            Ok(analysis) => analysis,
            Err(Unsupported { part, advice }) => {
                let Some(uses) = skim(sql) else {
                    return Err(Error::Statement { part, advice });
                };
                let advice = format!("{INSTALL_CAPTURE}, or {advice}");
                self.needs_capture = Some(Error::Statement { part, advice });
                self.check_functions(&uses).await?;
                return self.unparsed(sql).await;
            }
        };
        let uses = match &analysis {
            Analysis::Read(read) => &read.uses,
            Analysis::LockingRead(read) => &read.uses,
            Analysis::Write(write) => &write.uses,
        };
        let sets = Sets::read(&analysis, uses)?;
        self.check_functions(uses).await?;
        match &analysis {
            Analysis::Read(_) if sets != Sets::default() => Ok(Plan::Setting(sets)),
            Analysis::Read(_) if has_word(sql, &["select", "values"]) => Ok(Plan::Read),
            Analysis::Read(_) => Ok(Plan::Command),
            Analysis::LockingRead(read) => self.locking(sql, read).await,
            Analysis::Write(write) => self.write(sql, write).await,
        }
    }

    async fn unparsed(&mut self, sql: &str) -> Result<Plan, Error> {
        let unknown = |enough| PlannedSearch {
            enough,
            lookup: None,
        };
        // The capture notes the rows that ON CONFLICT skips only for the proxy.
        let mut planned = Vec::from_iter(has_word(sql, &["conflict"]).then(|| unknown(Some(1))));
        for search in searches(sql) {
            let Some(name) = &search.table else {
                planned.push(unknown(search.enough));
                continue;
            };
            let table = match self.table(name).await {
                // The name is that of a WITH query, or of nothing.
                Err(Error::Statement { .. }) => None,
                Ok(info) if info.obstacle.is_some() => None,
                info => Some(Arc::clone(&info?.table)),
            };
            let lookup = table.and_then(|table| {
                let query = named_images(search.sql, RowSelection::Searched, &table)?;
                Some((for_table(query, &table, sql).into(), table))
            });
            if lookup.is_some() || search.is_merge {
                planned.push(PlannedSearch {
                    enough: search.enough,
                    lookup,
                });
            }
        }
        Ok(Plan::Unparsed(planned))
    }

    /// Wraps the plan to capture or detect writes that the statement's text does not show.
    async fn guard(&mut self, plan: Plan) -> Result<Plan, Error> {
        if self.needs_capture.is_none() && self.undeclared.is_none() {
            return Ok(plan);
        }
        if self.setup().await?.installed {
            match self.defeats_capture.take() {
                None => return Ok(Plan::Captured(Box::new(plan))),
                Some(refusal) if self.needs_capture.is_some() => return Err(refusal),
                Some(_) => {}
            }
        }
        match (self.needs_capture.take(), self.undeclared.take()) {
            (Some(refusal), _) => Err(refusal),
            // Detect the function's writes by counting written rows, unless an allowed trigger
            // writes too, whose rows would distort the count.
            (None, Some(function)) if !self.hides_writes => {
                Ok(Plan::Counted(Box::new(plan), function))
            }
            (None, _) => Ok(plan),
        }
    }

    async fn locking(&mut self, sql: &str, read: &LockingRead) -> Result<Plan, Error> {
        let mut tables = Vec::with_capacity(read.tables.len());
        let (mut imaged, mut needs_more_privileges) = (Vec::new(), false);
        for locked in &read.tables {
            let info = self.table(&locked.table).await?;
            check_obstacle(&info)?;
            needs_more_privileges |= !info.may_read;
            tables.push(Arc::clone(&info.table));
            imaged.push(info.for_keys());
        }
        let references: Vec<&Table> = imaged.iter().map(|table| &**table).collect();
        let sql = rewrite_locking(sql, read, &references).into();
        Ok(Plan::Locking {
            sql,
            tables,
            imaged,
            wait: read.wait,
            misses: Misses::new(read.expected),
            locks_only_keys: read.locks_only_keys,
            needs_more_privileges,
        })
    }

    async fn setup(&mut self) -> Result<Arc<Setup>, Error> {
        let cache = &self.planner.shared.setup;
        let (setup, read) = if let Some(known) = cache.get(&()) {
            known
        } else {
            let read = clock::now();
            let setup = Arc::new(Setup::read(self.connection).await.map_err(catalog_error)?);
            cache.insert((), Arc::clone(&setup), read);
            (setup, read)
        };
        self.since = self.since.min(read);
        Ok(setup)
    }

    async fn table(&mut self, name: &TableName) -> Result<Arc<TableInfo>, Error> {
        if let Some((info, read)) = self.planner.tables.get(name) {
            self.since = self.since.min(read);
            return Ok(info);
        }
        let read = clock::now();
        let info = self.read_table(name).await?;
        let tables = &self.planner.tables;
        tables.insert(name.clone(), Arc::clone(&info), read);
        Ok(info)
    }

    async fn read_table(&mut self, name: &TableName) -> Result<Arc<TableInfo>, Error> {
        let mut info = catalog::read_table(self.connection, name)
            .await
            .map_err(catalog_error)?
            .ok_or_else(|| Error::Statement {
                part: format!("the table {} does not exist", name.name),
                advice: "check its name and the connection's search_path".to_owned(),
            })?;
        let functions: Vec<String> = info.triggers.iter().map(|t| t.function.clone()).collect();
        // Cached effects could be older than the table's version, and would then never be renewed.
        let writes = self.read_writes(&functions).await?;
        for (trigger, writes) in info.triggers.iter_mut().zip(writes) {
            trigger.writes = writes;
        }
        let shared = &self.planner.shared;
        if let Some(table) = Arc::get_mut(&mut info.table) {
            shared
                .allowed
                .mark_columns_and_stamps(table, &info.triggers);
        }
        let info = Arc::new(info);
        let mut with_triggers = shared.with_triggers.lock();
        if info.triggers.is_empty() {
            with_triggers.remove(&TableName::of(&info.table));
        } else {
            with_triggers.insert(TableName::of(&info.table), Arc::clone(&info));
        }
        drop(with_triggers);
        Ok(info)
    }
}

fn check_obstacle(info: &TableInfo) -> Result<(), Error> {
    match &info.obstacle {
        Some(found) => Err(table_refusal(&info.table, found.part.clone(), found.advice)),
        None => Ok(()),
    }
}

/// The refusal of a table that was created after the capture was installed.
pub(super) fn lacks_capture(table: String) -> Error {
    Error::Table {
        table,
        part: "the branch needs the capture, which is not installed on this table".to_owned(),
        advice: format!(
            "{INSTALL_CAPTURE} as its owner, with `--keep TABLE` if its rows may outlive a rollback"
        ),
    }
}

fn check_capturable(info: &TableInfo) -> Result<(), Error> {
    let table = &*info.table;
    if !info.has_capture {
        return Err(lacks_capture(table.display_name()));
    }
    // The capture has only the binary forms of values.
    let Some(column) = table.columns.iter().find(|column| column.as_text) else {
        return Ok(());
    };
    Err(table_refusal(
        table,
        format!(
            "the branch needs the capture, which cannot record the type {} of its column {}",
            column.type_name, column.name
        ),
        "change the column's type, or use XA mode; without the proxy, you can also write to it in \
         a branch of its own that fires no triggers and calls no writing functions",
    ))
}
