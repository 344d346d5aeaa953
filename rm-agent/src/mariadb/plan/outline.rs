//! Finds the tables that an ordinary statement can reach, and refuses nothing.
//!
//! A text that the agent cannot analyze is taken to write every table that it mentions. The same
//! goes for the views, triggers and routines that it mentions in turn.

use std::{collections::HashSet, sync::Arc};

use sqlx::MySqlConnection;

use super::{Planner, deletes, update_of};
use crate::{
    at::{
        cascade::Effect,
        mysql::{
            analysis::analyse,
            lexer,
            statement::{Analysis, Write},
        },
        statement::TableName,
        table::{ReferentialAction, Table},
        token::TokenKind,
    },
    clock,
    error::Error,
    mariadb::{
        catalog::{
            TableInfo,
            objects::{self, ObjectKind, Objects},
        },
        ordinary::footprint::{Footprint, Outline, Target},
    },
};

/// A text without these words writes only through the routines that it calls.
const WRITING: &[&str] = &["delete", "insert", "load", "replace", "truncate", "update"];

/// A way in which a statement may reach further tables. Names and texts are in lowercase.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Lead {
    Text(String),
    /// A table or view that may be written in any way.
    Written(String),
    /// The triggers of a table.
    Triggers(String),
    /// A routine that is certain to be called.
    Called(String),
}

impl Planner {
    /// `is_readable` says that the session reads the text as the agent does.
    pub(in crate::mariadb) async fn outline(
        self: &Arc<Self>,
        sql: &str,
        is_readable: bool,
        connection: &mut MySqlConnection,
    ) -> Result<Outline, Error> {
        self.renewal.start(self);
        let mut outline = Outline::default();
        let mut leads = Vec::new();
        match is_readable.then(|| analyse(sql)) {
            Some(Ok(Analysis::Write(write))) => {
                let calls = write
                    .uses
                    .functions
                    .iter()
                    .filter(|call| !call.is_built_in());
                leads.extend(calls.map(|call| Lead::Called(call.name.to_lowercase())));
                outline.target = self.target_of(write, &mut leads, connection).await?;
            }
            Some(Ok(Analysis::Locking(read))) => {
                for locked in &read.tables {
                    match self.plain_table(&locked.table, connection).await? {
                        Some(info) => outline.rest.add_rows(&info.table.name),
                        None => leads.push(Lead::Written(locked.table.name.to_lowercase())),
                    }
                }
            }
            _ => leads.push(Lead::Text(without_strings(sql).to_lowercase())),
        }
        if !leads.is_empty() {
            self.follow(leads, &mut outline.rest, connection).await?;
        }
        Ok(outline)
    }

    /// A table's metadata, if it exists.
    async fn existing_table(
        &self,
        name: &TableName,
        connection: &mut MySqlConnection,
    ) -> Result<Option<Arc<TableInfo>>, Error> {
        match self.cached_table(name, connection).await {
            Err(Error::Statement { .. }) => Ok(None),
            info => info.map(Some),
        }
    }

    /// A table's metadata, if branches can write it.
    pub(in crate::mariadb) async fn plain_table(
        &self,
        name: &TableName,
        connection: &mut MySqlConnection,
    ) -> Result<Option<Arc<TableInfo>>, Error> {
        let info = self.existing_table(name, connection).await?;
        Ok(info.filter(|info| info.obstacle.is_none()))
    }

    /// Finds a write's table, and adds what its triggers and cascades reach to `leads`.
    async fn target_of(
        &self,
        write: Box<Write>,
        leads: &mut Vec<Lead>,
        connection: &mut MySqlConnection,
    ) -> Result<Option<Target>, Error> {
        let name = write.table.name.to_lowercase();
        let Some(info) = self.plain_table(&write.table, connection).await? else {
            leads.push(Lead::Written(name));
            return Ok(None);
        };
        if !info.triggers.is_empty() {
            leads.push(Lead::Triggers(name));
        }
        let effects = [
            deletes(&write).then_some(Effect::Delete),
            update_of(&write, &info.table),
        ];
        let cascades = effects
            .iter()
            .flatten()
            .flat_map(|effect| effect.cascading_keys(&info.table));
        for (key, _) in cascades.collect::<Vec<_>>() {
            // The target's footprint has the rows that reference it, but none beyond them.
            let child = self.plain_table(&key.child_table, connection).await?;
            if child.is_none_or(|child| !child.table.incoming.is_empty()) {
                leads.push(Lead::Written(key.child_table.name.to_lowercase()));
            }
        }
        Ok(Some(Target { write, info }))
    }

    async fn follow(
        &self,
        mut leads: Vec<Lead>,
        footprint: &mut Footprint,
        connection: &mut MySqlConnection,
    ) -> Result<(), Error> {
        let objects = self.objects(connection).await?;
        let texts = |name: &str, kind: ObjectKind| -> Vec<&String> {
            let named = objects.get(name).into_iter().flatten();
            named
                .filter(|object| object.kind == kind)
                .map(|object| &object.text)
                .collect()
        };
        let mut seen = HashSet::new();
        while let Some(lead) = leads.pop() {
            if !seen.insert(lead.clone()) {
                continue;
            }
            match lead {
                Lead::Text(text) => {
                    footprint.has_hidden_code |= text.is_empty();
                    // Dynamic SQL can name any table.
                    footprint.is_unbounded |= words(&text).any(|word| word == "execute");
                    let writes = words(&text).any(|word| WRITING.contains(&word));
                    leads.extend(leads_of(&text, writes, &objects));
                }
                Lead::Called(name) => {
                    let bodies = texts(&name, ObjectKind::Routine);
                    footprint.is_unbounded |= bodies.iter().all(|body| body.is_empty());
                    leads.extend(bodies.iter().map(|body| Lead::Text(body.to_lowercase())));
                }
                Lead::Triggers(name) => {
                    let bodies = texts(&name, ObjectKind::Trigger);
                    leads.extend(bodies.iter().map(|body| Lead::Text(body.to_lowercase())));
                }
                Lead::Written(name) => {
                    for definition in texts(&name, ObjectKind::View) {
                        footprint.is_unbounded |= definition.is_empty();
                        leads.extend(leads_of(&definition.to_lowercase(), true, &objects));
                    }
                    // A table may be newer than the list of objects.
                    footprint.add_rows(&name);
                    for name in texts(&name, ObjectKind::Table) {
                        let table = TableName {
                            schema: None,
                            name: name.clone(),
                        };
                        if let Some(info) = self.existing_table(&table, connection).await? {
                            footprint.add_table(&info.table);
                            leads.extend(cascades(&info.table));
                        }
                    }
                    leads.push(Lead::Triggers(name));
                }
            }
        }
        Ok(())
    }

    async fn objects(&self, connection: &mut MySqlConnection) -> Result<Arc<Objects>, Error> {
        if let Some((objects, _)) = self.objects.get(&()) {
            return Ok(objects);
        }
        let began = clock::now();
        let objects = objects::read(connection).await;
        let objects = Arc::new(objects.map_err(Error::database("reading the catalog"))?);
        self.objects.insert((), Arc::clone(&objects), began);
        Ok(objects)
    }
}

/// The tables that any write to this one may change through their foreign keys.
fn cascades(table: &Table) -> impl Iterator<Item = Lead> {
    let keys = table.incoming.iter();
    keys.filter(|key| [key.on_delete, key.on_update] != [ReferentialAction::Refuse; 2])
        .map(|key| Lead::Written(key.child_table.name.to_lowercase()))
}

fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '$') || !character.is_ascii()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c| !is_in_word(c))
        .filter(|word| !word.is_empty())
}

/// The routines that a text mentions, and if it `writes`, all other names too.
fn leads_of(text: &str, writes: bool, objects: &Objects) -> HashSet<Lead> {
    let needs_quotes = |name: &&String| !name.chars().all(is_in_word) && text.contains(*name);
    let quoted = objects.keys().filter(needs_quotes).map(String::as_str);
    let mut leads = HashSet::new();
    for name in words(text).chain(quoted) {
        let named = objects.get(name).into_iter().flatten();
        let routines = named.filter(|object| object.kind == ObjectKind::Routine);
        leads.extend(routines.map(|routine| {
            if writes {
                Lead::Called(name.to_owned())
            } else {
                // A read does not wait for everything just because a function's body is hidden.
                Lead::Text(routine.text.to_lowercase())
            }
        }));
        if writes && !name.bytes().all(|byte| byte.is_ascii_digit()) {
            leads.insert(Lead::Written(name.to_owned()));
        }
    }
    // The catalog does not even list a procedure on which the user has no privilege.
    let pairs = words(text).zip(words(text).skip(1));
    let called = pairs.filter(|(word, _)| *word == "call");
    leads.extend(called.map(|(_, name)| Lead::Called(name.to_owned())));
    leads
}

/// The names and keywords of a text, or the whole text if it cannot be split into tokens.
fn without_strings(sql: &str) -> String {
    let mut names = String::new();
    let scanned = lexer::scan(sql, |token| {
        let text = &sql[token.span];
        if matches!(token.kind, TokenKind::Word | TokenKind::QuotedIdentifier)
            || text.starts_with('"')
        {
            names.extend([text, " "]);
        }
    });
    scanned.map_or_else(|_| sql.to_owned(), |()| names)
}
