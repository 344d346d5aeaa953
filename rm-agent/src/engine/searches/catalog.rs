//! Reads what a name in a statement stands for.
//!
//! Each row of the database's query is a fact: its kind, and up to three texts.
//!
//! | Kind | Texts |
//! |---|---|
//! | `table` | the schema and the name under which the rows are recorded |
//! | `column` | its name, its [sort](Sort), and the signature of its type |
//! | `key` | a column of the primary key |
//! | `position` | a column, and a number by which the columns are in order |
//! | `references` | a column, and the table to whose primary key it refers |
//! | `policies` | whether they hide rows from the agent |
//! | `reads` | SQL that runs when the name is used, or NULL if that is unknown |
//! | `insert`, `update`, `delete` | SQL that such a write triggers |
//! | `cascade` | SQL that an update triggers if it sets a column, and that column |

use std::{collections::BTreeSet, sync::Arc};

use super::{AtPool, Author, Dialect, Role, Statement};
use crate::{
    at::{
        access::{
            Syntax,
            search::{Column, Event, Mentions, Relation, Sort},
        },
        statement::TableName,
    },
    clock, limits,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Name {
    /// A table or a view. Without a schema, it stands for all of its namesakes.
    Relation(TableName),
    /// On MySQL, only a function. The empty name then stands for any.
    Routine(String),
    /// A procedure on MySQL.
    Procedure(String),
    /// The actions of the foreign keys that refer to the tables with this name.
    Cascades(String),
}

#[derive(Debug, Default)]
pub(super) struct Object {
    /// Its schema is empty if several have such a table.
    pub(super) table: Option<Arc<Relation>>,
    /// The names under which its rows are recorded.
    pub(super) recorded_as: Vec<String>,
    pub(super) reads: Vec<Mentions>,
    /// What a routine's own text does that no undo reverses.
    pub(super) lasting_effect: Option<&'static str>,
    pub(super) triggers: Vec<(Event, Mentions)>,
    /// Each column in lowercase, and what an update of it changes.
    pub(super) cascades: Vec<(String, Mentions)>,
}

fn sort(name: &str) -> Sort {
    match name {
        "integer" => Sort::Integer,
        "uuid" => Sort::Uuid,
        "text" => Sort::Text,
        "other" => Sort::Other,
        "labels" => Sort::Labels,
        "presence" => Sort::Presence,
        _ => Sort::Derived,
    }
}

impl Object {
    /// What these [cascades](Name::Cascades) do after a write that may set the `updated` columns.
    pub(super) fn actions(
        &self,
        event: Event,
        updated: &BTreeSet<String>,
    ) -> impl Iterator<Item = &Mentions> {
        let on_delete = self.triggers.iter().filter(move |it| it.0 == event);
        let on_update = (self.cascades.iter())
            .filter(move |it| event == Event::Update && updated.contains(&it.0));
        let all = on_delete.map(|it| &it.1).chain(on_update.map(|it| &it.1));
        // If the lookup has failed, they may do anything.
        all.chain(&self.reads)
    }

    fn of(facts: Vec<[Option<String>; 4]>, syntax: Syntax) -> Self {
        let (mut object, mut table) = (Self::default(), Relation::default());
        let mut positions = Vec::new();
        for [kind, first, second, third] in facts {
            let (is_known, first) = (first.is_some(), first.unwrap_or_default());
            let (second, third) = (second.unwrap_or_default(), third.unwrap_or_default());
            let mut add_trigger = |event| {
                object
                    .triggers
                    .push((event, Mentions::in_trigger(&first, syntax)))
            };
            match kind.as_deref().unwrap_or_default() {
                "table" => {
                    table.schema = if object.recorded_as.is_empty() {
                        first
                    } else {
                        String::new()
                    };
                    object.recorded_as.push(second);
                }
                "column" => match table.columns.iter_mut().find(|known| known.name == first) {
                    // Two namesakes disagree about it.
                    Some(known) => known.sort = Sort::Derived,
                    None => table.columns.push(Column {
                        name: first,
                        sort: sort(&second),
                        signature: third,
                    }),
                },
                "key" => table.key.push(first),
                "position" => positions.push((second.parse::<u32>().ok(), first)),
                "references" => table.references.push((first, second)),
                "policies" => {
                    (table.has_policies, table.hides_rows) =
                        (true, table.hides_rows || first == "true")
                }
                "insert" => add_trigger(Event::Insert),
                "update" => add_trigger(Event::Update),
                "delete" => add_trigger(Event::Delete),
                "cascade" => (object.cascades)
                    .push((second.to_lowercase(), Mentions::in_trigger(&first, syntax))),
                _ if is_known => {
                    if syntax == Syntax::Postgres && object.lasting_effect.is_none() {
                        object.lasting_effect = super::lasting::effect_in(&first);
                    }
                    object.reads.push(Mentions::in_body(&first, syntax));
                }
                _ => object.reads.push(Mentions::opaque()),
            }
        }
        // Namesakes may have their columns in different orders.
        if positions.len() == table.columns.len() {
            positions.sort();
            table.order = positions.into_iter().map(|(_, name)| name).collect();
        }
        object.recorded_as.sort();
        object.recorded_as.dedup();
        if let [name] = &object.recorded_as[..] {
            table.name.clone_from(name);
            object.table = Some(Arc::new(table));
        }
        object
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// Whether a database on MySQL may have stored functions.
    pub(crate) async fn has_functions(&self) -> bool {
        let key = (None, Name::Routine(String::new()));
        let object = match self.searches().objects.peek(&key) {
            Some(object) => object,
            None => self.read_object(key).await,
        };
        !object.reads.is_empty()
    }

    /// Reads and caches what a name stands for. If that fails, it may stand for anything.
    pub(super) async fn read_object(&self, (role, name): (Role, Name)) -> Arc<Object> {
        // Row locks make the readers of these wait, and a conflict there costs only a local transaction.
        if matches!(&name, Name::Relation(table) if matches!(&*table.name, "accede_inbox" | "accede_answer"))
        {
            let object = Arc::<Object>::default();
            self.searches()
                .objects
                .insert((role, name), Arc::clone(&object), clock::now());
            return object;
        }
        let sql = DB::search_sql();
        let (began, query) = (clock::now(), sql.catalog_query(&name, role.as_deref()));
        let fact = |row: &DB::Row| -> Result<[Option<String>; 4], sqlx::Error> {
            let text = |column| DB::read_text(row, column);
            Ok([text(0)?, text(1)?, text(2)?, text(3)?])
        };
        // Otherwise each statement would be delayed while the agent can get no connection.
        let paused_until = &self.searches().catalog_paused_until;
        let is_paused = paused_until.lock().is_some_and(|end| began < end);
        let rows = if is_paused {
            Err(sqlx::Error::PoolTimedOut)
        } else {
            self.look_up(Statement::text(query), Author::Agent).await
        };
        if clock::now() >= began + limits::SEARCH_LOOKUP {
            *paused_until.lock() = Some(clock::now() + limits::METADATA_RECHECK);
        }
        match rows.and_then(|rows| rows.iter().map(fact).collect()) {
            Ok(facts) => {
                let object = Arc::new(Object::of(facts, DB::SYNTAX));
                self.searches()
                    .objects
                    .insert((role, name), Arc::clone(&object), began);
                object
            }
            Err(error) => {
                tracing::debug!(%error, ?name, "could not look up what a statement searches");
                Arc::new(Object {
                    reads: vec![Mentions::opaque()],
                    ..Object::default()
                })
            }
        }
    }
}
