//! Finds the tables that a statement searches, and the conditions that their rows must meet to matter.
//!
//! Whatever is not understood is left out of the conditions. So a row that matters always meets them, and
//! a row that meets them may still not matter.

mod changes;
mod conditions;
mod probe;
mod queries;
mod sought;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use self::queries::Query;
pub use self::{
    changes::{Change, Form},
    probe::{Column, Condition, Piece, Probe, Relation, Scan, Sort, Term},
    sought::{Known, Sought},
};
use super::{Syntax, Text};
use crate::{skip_locked, statement::TableName, token::TokenKind};

/// The first words of the statements that may search rows, or fire a trigger that does.
const VERBS: [&str; 14] = [
    "select", "insert", "replace", "update", "delete", "merge", "with", "values", "table",
    "declare", "copy", "call", "do", "set",
];

/// The built-in functions that must not run twice.
const EFFECTS: [&str; 10] = [
    "nextval",
    "setval",
    "set_config",
    "pg_",
    "lo_",
    "dblink",
    "get_lock",
    "release_",
    "sleep",
    "last_insert_id",
];

/// Common words before a parenthesis that need not be looked up in the catalog.
const BUILT_IN: &str = "select from join on using where having by and or not in any all exists as when \
    then else union over filter values value conflict returning set array row cast count sum min max \
    avg now varchar numeric decimal char key index lateral is distinct if return";

/// The conditions of PL/pgSQL by which a routine expects a duplicate key. `OTHERS` is left out, because it
/// mostly surrounds the INSERT of an audit or an error log, whose writers must not wait for each other.
const DUPLICATE_HANDLERS: [&str; 3] = [
    "unique_violation",
    "exclusion_violation",
    "integrity_constraint_violation",
];

/// The same conditions, as they follow `WHEN SQLSTATE`.
const DUPLICATE_STATES: [&str; 3] = ["'23505'", "'23P01'", "'23000'"];

/// The length up to which the values of an INSERT are looked at.
const MAX_KEPT_BYTES: usize = 64 * 1024;

/// A kind of write, for which triggers can fire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    Insert,
    Update,
    Delete,
}

/// What the text of a statement, a view or a routine names.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Mentions {
    /// The tables and views that it searches.
    pub searched: Vec<TableName>,
    pub written: BTreeSet<(String, Event)>,
    /// The columns that its updates may set, in lowercase.
    pub updated: BTreeSet<String>,
    /// The words that may be routines of the application.
    pub called: BTreeSet<String>,
    /// Those that follow CALL on MySQL, where a procedure and a function can share a name.
    pub procedures: BTreeSet<String>,
    /// It may search any table.
    pub is_opaque: bool,
    /// The columns that a trigger may set in its row. The empty name stands for all.
    pub assigned: BTreeSet<String>,
}

impl Mentions {
    /// Reads the definition of a view, a policy or a routine.
    pub fn in_body(body: &str, syntax: Syntax) -> Self {
        let Some(text) = Text::of(body, syntax) else {
            return Self::opaque();
        };
        let mut places = text.searched_places();
        // A routine that catches a duplicate key learns which rows exist.
        let names_state = DUPLICATE_STATES.iter().any(|state| body.contains(state));
        if names_state || text.has_pair(&["when", "or"], &DUPLICATE_HANDLERS) {
            places.extend(text.writes().into_iter().map(|(place, _)| place));
        }
        let mut mentions = text.mentions(places.into_iter());
        mentions.is_opaque = text.indexes().any(|index| text.is(index, &["execute"]));
        mentions
    }

    /// Like [`in_body`](Self::in_body). A trigger that only passes its row on to others, by a plain
    /// UPDATE or DELETE, searches nothing: those rows are locked like the statement's own. Nor does its
    /// dynamic SQL count, which nearly always writes an audit table.
    pub fn in_trigger(body: &str, syntax: Syntax) -> Self {
        let mut mentions = Self::in_body(body, syntax);
        let text = Text::of(body, syntax);
        let has_query = text.as_ref().is_none_or(|text| {
            (text.indexes()).any(|index| text.is(index, &["select", "perform", "join", "using"]))
        });
        mentions.assigned = text.map_or_else(|| [String::new()].into(), |it| it.assigned_to_new());
        mentions.searched.retain(|_| has_query);
        mentions.is_opaque = false;
        mentions
    }

    /// Whether running it twice may differ from running it once.
    pub fn has_effects(&self) -> bool {
        self.is_opaque || !self.written.is_empty() || self.calls_have_effects()
    }

    fn calls_have_effects(&self) -> bool {
        self.called.iter().any(|name| {
            let name = name.to_lowercase();
            EFFECTS.iter().any(|effect| name.starts_with(effect))
        })
    }

    pub fn opaque() -> Self {
        Self {
            is_opaque: true,
            ..Self::default()
        }
    }
}

/// What a statement's text shows about the rows that it looks for.
#[derive(Debug)]
pub struct Search {
    /// It leaves out the tables of [`scans`](Self::scans), and those whose locked rows it skips.
    pub mentions: Mentions,
    /// It neither writes nor locks, and running it twice does no harm, unless a routine does.
    pub is_repeatable: bool,
    /// It writes or locks rows.
    pub takes_locks: bool,
    /// It has a query that does not lock, and so sees a snapshot even on MariaDB and MySQL.
    pub reads_snapshot: bool,
    /// It would rather fail than wait for a lock.
    pub is_impatient: bool,
    /// The text has only one statement.
    pub is_single: bool,
    sql: Box<str>,
    syntax: Syntax,
    tokens: Vec<crate::token::Token>,
    queries: Vec<Query>,
}

impl Search {
    pub fn of(sql: &str, syntax: Syntax) -> Self {
        let Some(text) = Text::of(sql, syntax) else {
            return Self::unknown(syntax);
        };
        let starts = text
            .indexes()
            .filter(|&it| it == 0 || text.is_symbol(it - 1, ';'));
        let starts = Vec::from_iter(starts);
        let has_verb = |verbs: &[&str]| starts.iter().any(|&it| text.is(it, verbs));
        if has_verb(&["execute"]) {
            return Self::unknown(syntax);
        }
        let fills_table = starts.iter().any(|&it| text.fills_new_table(it));
        if !has_verb(&VERBS) && !text.is_symbol(0, '(') && !fills_table {
            return Self::with(Mentions::default(), syntax);
        }
        if syntax == Syntax::Postgres && has_verb(&["do"]) {
            return Self::with(
                text.with_blocks(&starts).unwrap_or_else(Mentions::opaque),
                syntax,
            );
        }
        let skipped = skip_locked::tables(sql, syntax);
        let is_skipped = |table: &TableName| {
            let mut skipped = skipped.iter();
            skipped.any(|it| it.table.name.eq_ignore_ascii_case(&table.name))
        };
        let mut queries = text.queries();
        let sources = || queries.iter().flat_map(|query| &query.sources);
        let parsed = BTreeSet::from_iter(sources().filter_map(|it| Some(it.table.as_ref()?.0)));
        let places = text.searched_places().into_iter();
        let mut mentions = text.mentions(places.filter(|place| !parsed.contains(place)));
        mentions.searched.retain(|table| !is_skipped(table));
        // On MySQL, an UPDATE or a DELETE may write any of its tables.
        for query in queries
            .iter()
            .filter(|it| syntax == Syntax::MySql && it.sources.len() > 1)
        {
            let event = match () {
                () if text.is(query.span.start, &["update"]) => Event::Update,
                () if text.is(query.span.start, &["delete"]) => Event::Delete,
                () => continue,
            };
            let tables = query.sources.iter().filter_map(|it| it.table.as_ref());
            (mentions.written).extend(tables.map(|(_, table)| (table.name.clone(), event)));
        }
        // The queries around one with SKIP LOCKED get its rows, but its own subqueries skip nothing.
        let mut is_inside = Vec::new();
        for query in queries.iter_mut().filter(|_| !skipped.is_empty()) {
            let skips = (text.outermost(query.span.clone())).any(|it| text.is(it, &["locked"]));
            let is_subquery = query.parent.is_some_and(|parent| is_inside[parent]);
            is_inside.push(skips || is_subquery);
            for source in query.sources.iter_mut().filter(|_| skips || !is_subquery) {
                source.table.take_if(|(_, table)| is_skipped(table));
            }
        }
        let has = |words: &[&str]| text.indexes().any(|index| text.is(index, words));
        let is_locking = text.has_pair(&["for", "key", "in"], &["update", "share"]);
        let takes_locks =
            is_locking || !mentions.written.is_empty() || has_verb(&["call"]) || fills_table;
        let is_query = starts.len() == 1 && !has_verb(&["declare", "copy", "set", "do"]);
        let selects = text
            .indexes()
            .filter(|&it| text.is(it, &["select"]))
            .count();
        let keeps_text =
            !queries.is_empty() || !mentions.written.is_empty() && sql.len() <= MAX_KEPT_BYTES;
        Self {
            is_repeatable: is_query
                && !takes_locks
                && !has(&["into"])
                && !text
                    .indexes()
                    .any(|index| text.is_symbol(index, '@') && syntax == Syntax::MySql)
                && !mentions.has_effects(),
            takes_locks,
            reads_snapshot: selects > usize::from(is_locking),
            is_impatient: has(&["nowait"]),
            is_single: starts.len() == 1,
            mentions,
            syntax,
            sql: if keeps_text { sql } else { "" }.into(),
            tokens: if keeps_text { text.tokens } else { Vec::new() },
            queries,
        }
    }

    /// Describes a statement whose text is unknown.
    pub fn unknown(syntax: Syntax) -> Self {
        Self::with(Mentions::opaque(), syntax)
    }

    fn with(mentions: Mentions, syntax: Syntax) -> Self {
        let is_work = mentions != Mentions::default();
        Self {
            mentions,
            is_repeatable: false,
            takes_locks: is_work,
            reads_snapshot: is_work,
            is_impatient: false,
            is_single: false,
            sql: "".into(),
            syntax,
            tokens: Vec::new(),
            queries: Vec::new(),
        }
    }

    fn text(&self) -> Text<'_> {
        Text {
            sql: &self.sql,
            syntax: self.syntax,
            tokens: self.tokens.clone(),
        }
    }

    /// The names whose rows its conditions narrow down, if they turn out to be tables.
    pub fn tables(&self) -> impl Iterator<Item = &TableName> {
        let sources = self.queries.iter().flat_map(|query| &query.sources);
        sources.filter_map(|source| Some(&source.table.as_ref()?.1))
    }
}

impl Text<'_> {
    /// The name at `index` as the catalog has it. MySQL may tell the names of tables apart by their case.
    fn object_name(&self, index: usize) -> Option<String> {
        let token = self.tokens.get(index)?;
        if self.syntax == Syntax::MySql && token.kind == TokenKind::Word {
            return Some(self.sql[token.span.clone()].to_owned());
        }
        Some(self.name(index)?.into_owned())
    }

    fn table_name(&self, place: usize) -> Option<TableName> {
        let is_qualified = self.is_symbol(place.wrapping_sub(1), '.');
        let schema = is_qualified.then(|| self.object_name(place.wrapping_sub(2)));
        Some(TableName {
            schema: schema.flatten(),
            name: self.object_name(place)?,
        })
    }

    /// Whether the statement at `start` is `CREATE TABLE … AS`, or makes a materialized view, on PostgreSQL.
    fn fills_new_table(&self, start: usize) -> bool {
        let mut words = (start..self.tokens.len()).take_while(|&it| !self.is_symbol(it, ';'));
        self.syntax == Syntax::Postgres
            && self.is(start, &["create"])
            && (start + 1..start + 4).any(|it| self.is(it, &["table", "materialized"]))
            && words.any(|it| self.tokens[it].depth == 0 && self.is(it, &["as"]))
    }

    /// The index of the first part of the qualified name that ends at `place`.
    fn name_start(&self, mut place: usize) -> usize {
        while place >= 2 && self.is_symbol(place - 1, '.') {
            place -= 2;
        }
        place
    }

    /// The index of the last part of the qualified name that begins at `start`.
    fn name_end(&self, mut start: usize) -> usize {
        while self.is_symbol(start + 1, '.') {
            start += 2;
        }
        start
    }

    /// The places of all tables but those that only receive new rows.
    fn searched_places(&self) -> Vec<usize> {
        let mut places = self.table_places();
        places.retain(|&place| {
            let start = self.name_start(place);
            let follows = |back: usize, word| self.is(start.wrapping_sub(back), &[word]);
            // A migration waits for its tables by other means.
            let is_migrated =
                follows(1, "table") && self.is(start.wrapping_sub(2), &["alter", "drop", "lock"]);
            // In MERGE, no table follows UPDATE.
            !self.is(place, &["set"])
                && !is_migrated
                && (follows(2, "merge") || !follows(1, "into") && !self.is_symbol(place + 1, '('))
        });
        if self.is(0, &["copy"]) {
            let is_export = self.find(0, &["to"]).is_some() && !self.is_symbol(1, '(');
            places.extend(is_export.then(|| self.name_end(1)));
        }
        places
    }

    /// The tables that the text writes, each with its place.
    fn writes(&self) -> Vec<(usize, &'static [Event])> {
        use Event::*;
        let is_upsert = self.has_pair(&["do", "key"], &["update"]);
        let events = |verb: usize| -> Option<&'static [Event]> {
            let follows = |words: &[&str]| self.is(verb.wrapping_sub(1), words);
            Some(match &*self.is(verb, &VERBS).then(|| self.name(verb))?? {
                _ if self.is_symbol(verb + 1, '(') || self.is(verb + 1, &["set"]) => return None,
                "insert" if is_upsert => &[Insert, Update],
                "insert" => &[Insert],
                // Elsewhere, these are ordinary names.
                "copy" | "merge" if self.syntax != Syntax::Postgres => return None,
                "copy" if self.find(verb, &["from"]).is_some() => &[Insert],
                "replace" => &[Insert, Delete],
                "update" if !follows(&["for", "key", "do"]) => &[Update],
                "delete" => &[Delete],
                "merge" => &[Insert, Update, Delete],
                _ => return None,
            })
        };
        let write = |verb| events(verb).and_then(|events| Some((self.table_at(verb)?, events)));
        self.indexes().filter_map(write).collect()
    }

    fn mentions(&self, searched: impl Iterator<Item = usize>) -> Mentions {
        let writes = self.writes();
        let is_call = |&index: &usize| {
            let is_built_in = |words: &str| words.split(' ').any(|word| self.is(index, &[word]));
            self.is(self.name_start(index).wrapping_sub(1), &["call"])
                && !self.is_symbol(index + 1, '.')
                || self.is_symbol(index + 1, '(')
                    && !writes.iter().any(|(place, _)| *place == index)
                    && !is_built_in(BUILT_IN)
                    && !is_built_in(conditions::FUNCTIONS)
        };
        let written = writes.iter().flat_map(|(place, events)| {
            let name = self.object_name(*place);
            events
                .iter()
                .filter_map(move |event| Some((name.clone()?, *event)))
        });
        let is_procedure = |&index: &usize| {
            self.syntax == Syntax::MySql
                && self.is(self.name_start(index).wrapping_sub(1), &["call"])
        };
        let (procedures, called) = self.indexes().filter(is_call).partition(is_procedure);
        let names = |places: Vec<usize>| {
            places
                .into_iter()
                .filter_map(|it| self.object_name(it))
                .collect()
        };
        Mentions {
            searched: searched
                .filter_map(|place| self.table_name(place))
                .collect(),
            written: written.collect(),
            updated: self.updated_columns(),
            called: names(called),
            procedures: names(procedures),
            ..Mentions::default()
        }
    }

    /// Reads a script that has DO blocks, on PostgreSQL. Its statements begin at `starts`.
    fn with_blocks(&self, starts: &[usize]) -> Option<Mentions> {
        let mut all = self.mentions(self.searched_places().into_iter());
        for &start in starts.iter().filter(|&&it| self.is(it, &["do"])) {
            let rest = (start + 1..self.tokens.len()).take_while(|&it| !self.is_symbol(it, ';'));
            let rest = Vec::from_iter(rest.filter(|&it| !self.is(it, &["language", "plpgsql"])));
            let [code] = rest[..] else { return None };
            let quoted = &self.sql[self.tokens[code].span.clone()];
            let (tag, rest) = quoted.strip_prefix('$')?.split_once('$')?;
            let block = Mentions::in_body(
                rest.get(..rest.len().checked_sub(tag.len() + 2)?)?,
                self.syntax,
            );
            all.searched.extend(block.searched);
            all.written.extend(block.written);
            all.updated.extend(block.updated);
            all.called.extend(block.called);
            all.is_opaque |= block.is_opaque;
        }
        Some(all)
    }
}
