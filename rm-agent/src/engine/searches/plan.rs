//! Finds all tables that a statement searches, also through views, policies, routines and triggers.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::{Arc, OnceLock},
    time::Instant,
};

use super::{AtPool, Dialect, Name, Role, catalog::Object, lasting};
use crate::{
    at::{
        access::search::{Change, Event, Mentions, Relation, Scan, Search, Sought},
        statement::TableName,
    },
    clock, limits,
};

/// The text of a statement.
#[derive(Clone, Copy)]
pub(crate) struct Text<'a> {
    /// `None` if it is unknown.
    pub(crate) sql: Option<&'a str>,
    /// One with its values in it seldom comes again, so its plan is not cached.
    pub(crate) is_prepared: bool,
    /// Present for a client of the proxy on PostgreSQL, whose locking reads nothing else checks.
    pub(crate) role: Option<&'a Arc<str>>,
    /// MySQL scans its whole catalog for those. AT does without them there, because they fire no triggers.
    pub(crate) follows_cascades: bool,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(super) search: Search,
    pub(super) text_hash: u64,
    relations: HashMap<TableName, Arc<Relation>>,
    /// Computed on first use, because quiet tables need none.
    scans: OnceLock<Vec<Scan>>,
    /// The tables of which all rows count.
    pub(super) whole: BTreeSet<String>,
    /// The names of all searched tables, in lowercase. The empty name stands for all there are.
    pub(crate) tables: Vec<String>,
    /// The same for the tables that it may write.
    pub(super) written: BTreeSet<String>,
    /// Each table that it may write and how, and whether its own text says so.
    pub(super) events: BTreeSet<(String, Event, bool)>,
    /// The only table that its own text writes.
    target: Option<Arc<Object>>,
    described: OnceLock<Described>,
    /// A routine, a trigger or a cascade may have effects even if it finds no row.
    pub(super) has_hidden_effects: bool,
    pub(crate) is_repeatable: bool,
    /// The routines in its text or its views that have an effect which no undo reverses, each with the
    /// name of that effect.
    pub(crate) lasting_effects: Vec<(String, &'static str)>,
    /// Row locks cover its only scan, whether it finds its rows or not, because it names them by key.
    pub(super) is_covered_by_locks: bool,
}

/// A statement's rows by their values.
#[derive(Debug)]
pub(super) struct Described {
    pub(super) sought: Vec<Sought>,
    /// The table that its own text writes and the changes there, if they are evident.
    pub(super) changes: Option<(String, Vec<Change>)>,
}

impl Plan {
    pub(super) fn described(&self) -> &Described {
        let changes = || {
            let target = self.target.as_ref()?;
            let (table, triggers) = (target.table.as_ref()?, target.triggers.iter());
            let is_fired = |event| self.search.mentions.written.iter().any(|it| it.1 == event);
            let triggers = triggers.filter(|it| is_fired(it.0)).map(|it| &it.1);
            let changes = self.search.changes((table, triggers), self.scans())?;
            Some((table.name.to_ascii_lowercase(), changes))
        };
        self.described.get_or_init(|| Described {
            sought: self.search.sought(self.scans()),
            changes: changes(),
        })
    }

    pub(super) fn scans(&self) -> &[Scan] {
        (self.scans).get_or_init(|| self.search.scans(|name| self.relations.get(name)))
    }

    /// False for a command such as `SET TRANSACTION`.
    pub(crate) fn needs_snapshot(&self) -> bool {
        self.search.reads_snapshot || self.search.takes_locks || !self.tables.is_empty()
    }

    pub(super) fn writes(&self) -> bool {
        !self.written.is_empty()
    }

    /// Whether it only reads, even in the routines that it calls.
    pub(super) fn is_query(&self) -> bool {
        !self.search.takes_locks && (!self.writes() || self.searches_everything())
    }

    /// The names that a query's routines write, also from behind a view, and whether each is a
    /// permanent table of this database, and no view, temporary table or foreign table.
    pub(crate) fn hidden_writes(&self) -> impl Iterator<Item = (&str, bool)> {
        let is_query = self.search.mentions.written.is_empty();
        let events = self.events.iter().filter(move |_| is_query);
        events.map(|(name, ..)| (&**name, self.written.contains(&name.to_ascii_lowercase())))
    }

    pub(super) fn searches_everything(&self) -> bool {
        self.tables.first().is_some_and(String::is_empty)
    }
}

pub(super) type PlanKey = (Role, bool, Arc<str>);

pub(super) type Objects = HashMap<Name, Arc<Object>>;

fn unqualified(table: &str) -> Name {
    let (schema, name) = (None, table.to_owned());
    Name::Relation(TableName { schema, name })
}

/// What a statement reaches beyond the tables that its conditions narrow down.
#[derive(Default)]
struct Reach {
    whole: BTreeSet<String>,
    written: BTreeSet<String>,
    events: BTreeSet<(String, Event, bool)>,
    is_opaque: bool,
    has_effects: bool,
    has_hidden_effects: bool,
    /// The names that must be looked up before the rest is known.
    missing: HashSet<Name>,
}

impl Reach {
    fn of(draft: &Draft) -> Self {
        let Draft {
            search, objects, ..
        } = draft;
        let (mut reach, mut seen) = (Self::default(), HashSet::new());
        let mut pending = vec![&search.mentions];
        let mut follow = |mentions: &'_ Mentions| seen.insert(std::ptr::from_ref(mentions));
        for name in search.tables() {
            if let Some(object) = reach.object(objects, Name::Relation(name.clone())) {
                reach.whole.extend(
                    object
                        .recorded_as
                        .iter()
                        .filter(|_| object.table.is_none())
                        .cloned(),
                );
                pending.extend(object.reads.iter().filter(|it| follow(it)));
            }
        }
        while let Some(mentions) = pending.pop() {
            reach.is_opaque |= mentions.is_opaque;
            let is_own_text = std::ptr::eq(mentions, &search.mentions);
            reach.has_effects |= mentions.has_effects();
            reach.has_hidden_effects |= mentions.has_effects() && !is_own_text;
            let searched = mentions.searched.iter().cloned().map(Name::Relation);
            let called = mentions.called.iter().cloned().map(Name::Routine);
            let procedures = mentions.procedures.iter().cloned().map(Name::Procedure);
            for name in searched.chain(called).chain(procedures) {
                if let Some(object) = reach.object(objects, name) {
                    reach.whole.extend(object.recorded_as.iter().cloned());
                    pending.extend(object.reads.iter().filter(|it| follow(it)));
                }
            }
            for (name, event) in &mentions.written {
                if let Some(object) = reach.object(objects, unqualified(name)) {
                    // The table may be newer than the cached facts.
                    let own = object.recorded_as.is_empty().then_some(name);
                    let tables = object.recorded_as.iter().chain(own);
                    (reach.events).extend(tables.map(|it| (it.clone(), *event, is_own_text)));
                    reach
                        .written
                        .extend(object.recorded_as.iter().map(|it| it.to_ascii_lowercase()));
                    // The rows of a view go to its tables.
                    reach.written.extend(
                        (object.table.is_none() && !object.reads.is_empty()).then(String::new),
                    );
                    let fired = object.triggers.iter().filter(|it| it.0 == *event);
                    pending.extend(fired.map(|it| &it.1).filter(|it| follow(it)));
                }
                if draft.follows_cascades
                    && *event != Event::Insert
                    && let Some(object) = reach.object(objects, Name::Cascades(name.clone()))
                {
                    let actions = object.actions(*event, &mentions.updated);
                    pending.extend(actions.filter(|it| follow(it)));
                }
            }
        }
        reach
    }

    fn object<'o>(&mut self, objects: &'o Objects, name: Name) -> Option<&'o Object> {
        let object = objects.get(&name).map(Arc::as_ref);
        self.missing.extend(object.is_none().then_some(name));
        object
    }
}

/// A plan that still needs some objects.
struct Draft {
    search: Search,
    role: Role,
    follows_cascades: bool,
    objects: Objects,
    /// When the oldest of them was read.
    read: Instant,
    is_cacheable: bool,
}

impl<DB: Dialect> AtPool<DB> {
    /// Returns `None` if the catalog must be read first.
    pub(crate) fn known_search_plan(&self, text: Text<'_>) -> Option<Arc<Plan>> {
        if let Some(known) = self.cached_search_plan(text) {
            return Some(known);
        }
        let mut draft = draft::<DB>(text);
        let reach = self.reach_from_cache(&mut draft);
        reach
            .missing
            .is_empty()
            .then(|| self.finish_search_plan(text, draft, reach))
    }

    pub(crate) async fn search_plan(&self, text: Text<'_>) -> Arc<Plan> {
        if let Some(known) = self.cached_search_plan(text) {
            return known;
        }
        let mut draft = draft::<DB>(text);
        loop {
            let reach = self.reach_from_cache(&mut draft);
            if reach.missing.is_empty() {
                return self.finish_search_plan(text, draft, reach);
            }
            for name in reach.missing {
                let key = (draft.role.clone(), name.clone());
                let object = Box::pin(self.read_object(key.clone())).await;
                // A failed lookup is not cached, and neither must its plan be.
                draft.is_cacheable &= self.searches().objects.peek(&key).is_some();
                draft.objects.insert(name, object);
            }
        }
    }

    /// Whether a wait for the statement's rows could tell more of them than their keys.
    pub(crate) fn may_reveal_values(&self, plan: &Plan) -> bool {
        let has_more = |scan: &Scan| {
            let keys = if scan.is_keyed {
                scan.probe.tables[0].key.len()
            } else {
                0
            };
            scan.probe.conditions.len() > keys
        };
        !plan.tables.is_empty()
            && self.quiet(&plan.tables).is_none()
            && plan.scans().iter().any(has_more)
    }

    fn cached_search_plan(&self, text: Text<'_>) -> Option<Arc<Plan>> {
        self.searches().plans.peek(&cache_key(text)?)
    }

    /// Adds the cached objects to a draft.
    fn reach_from_cache(&self, draft: &mut Draft) -> Reach {
        loop {
            let (reach, known) = (Reach::of(draft), draft.objects.len());
            for name in &reach.missing {
                let key = (draft.role.clone(), name.clone());
                if let Some((object, read)) = self.searches().objects.get(&key) {
                    draft.objects.insert(key.1, object);
                    draft.read = draft.read.min(read);
                }
            }
            if draft.objects.len() == known {
                return reach;
            }
        }
    }

    fn finish_search_plan(&self, text: Text<'_>, draft: Draft, mut reach: Reach) -> Arc<Plan> {
        let Draft {
            search, objects, ..
        } = draft;
        let relation = |name: &TableName| {
            let object = objects.get(&Name::Relation(name.clone()))?;
            Some((name.clone(), Arc::clone(object.table.as_ref()?)))
        };
        reach.written.extend(reach.is_opaque.then(String::new));
        let mentions = &search.mentions;
        let mut plan = Plan {
            target: (mentions.written.first())
                .and_then(|it| objects.get(&unqualified(&it.0)).cloned()),
            has_hidden_effects: reach.has_hidden_effects,
            lasting_effects: lasting::effects(&search, &objects),
            events: reach.events,
            described: OnceLock::new(),
            relations: search.tables().filter_map(relation).collect(),
            is_repeatable: search.is_repeatable && !reach.has_effects,
            search,
            text_hash: BuildHasherDefault::<DefaultHasher>::new().hash_one(text.sql),
            scans: OnceLock::new(),
            whole: reach.whole,
            tables: Vec::new(),
            written: reach.written,
            is_covered_by_locks: false,
        };
        let is_locked = |scan: &Scan| {
            let is_checked_read = text.role.is_none() && plan.search.mentions.written.is_empty();
            scan.is_keyed && (scan.is_target || is_checked_read)
        };
        // A later statement could change the settings under which a missed row is looked up.
        plan.is_covered_by_locks = plan.search.takes_locks
            && plan.search.is_single
            && matches!(plan.scans(), [scan] if is_locked(scan));
        let narrowed = plan
            .relations
            .values()
            .filter(|_| !plan.is_covered_by_locks);
        let narrowed = narrowed.map(|relation| &relation.name);
        let tables = BTreeSet::from_iter(
            narrowed
                .chain(&plan.whole)
                .map(|it| it.to_ascii_lowercase()),
        );
        plan.tables = if reach.is_opaque {
            vec![String::new()]
        } else {
            Vec::from_iter(tables)
        };
        let plan = Arc::new(plan);
        if let Some(key) = cache_key(text).filter(|_| draft.is_cacheable) {
            self.searches()
                .plans
                .insert(key, Arc::clone(&plan), draft.read);
        }
        plan
    }
}

fn cache_key(text: Text<'_>) -> Option<PlanKey> {
    let is_cached = |sql: &&str| text.is_prepared && sql.len() <= limits::MAX_REMEMBERED_SQL_BYTES;
    let sql = text.sql.filter(is_cached)?.into();
    Some((text.role.cloned(), text.follows_cascades, sql))
}

fn draft<DB: Dialect>(text: Text<'_>) -> Draft {
    let syntax = DB::SYNTAX;
    Draft {
        search: (text.sql).map_or_else(|| Search::unknown(syntax), |sql| Search::of(sql, syntax)),
        role: text.role.cloned(),
        follows_cascades: text.follows_cascades,
        objects: Objects::new(),
        read: clock::now(),
        is_cacheable: true,
    }
}
