//! Determines which triggers a write or its undo can fire, and which columns they set
//! automatically.

use std::collections::{BTreeSet, HashSet};

use serde::Deserialize;

use super::catalog::{TableInfo, Writes};
use crate::{
    at::{
        advice::choose,
        cascade::Effect,
        codec::{UndoRow, UndoTable},
        postgres::skim::Words,
        statement::{WriteKind, WriteStatement},
        table::{Equality, Table, UniqueIndex},
    },
    engine::planning::{
        allowed::table_refusal,
        trigger_events::{self, DELETE, Events, INSERT, UPDATE},
    },
    error::Error,
};

/// The bits of `pg_trigger.tgtype` for BEFORE … FOR EACH ROW.
const BEFORE_ROW: Events = 3;

/// An enabled trigger of the application.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Trigger {
    pub(super) name: String,
    schema: String,
    pub(super) function: String,
    events: Events,
    /// An UPDATE fires the trigger only if it changes one of these columns; empty if any change
    /// may.
    columns: Vec<String>,
    definition: String,
    source: String,
    /// The effects of the trigger's function, apart from changing `NEW`.
    #[serde(skip)]
    pub(super) writes: Writes,
}

/// The operations that a statement, a foreign key or an undo performs on the rows of a table.
#[derive(Clone, Debug)]
pub(super) struct RowOperation {
    pub(super) events: Events,
    /// The columns that an UPDATE changes.
    pub(super) changed: BTreeSet<String>,
}

impl Trigger {
    /// Whether the trigger's function has this name, with or without its schema.
    pub(super) fn calls(&self, function: &str) -> bool {
        match function.split_once('.') {
            Some((schema, name)) => self.schema == schema && self.function == name,
            None => self.function == function,
        }
    }

    /// The refusal of a statement that fires the trigger. `what` describes what its function does.
    pub(super) fn refusal(&self, table: &Table, what: &str, advice: &str) -> Error {
        let allow = self.how_to_allow(table);
        let advice = format!("{advice}; if its effects may outlive a rollback, {allow}");
        table_refusal(table, self.describe(what), advice)
    }

    pub(super) fn describe(&self, what: &str) -> String {
        let Self { name, function, .. } = self;
        format!("its trigger {name} calls the function {function}, which {what}")
    }

    /// The part of an error's advice that says how to allow the trigger.
    pub(super) fn how_to_allow(&self, table: &Table) -> String {
        let Self { name, function, .. } = self;
        let table = &table.name;
        choose(
            format!(
                "allow it with `AtPool::builder(url).allow_trigger_function({function:?})` or \
                 `.allow_trigger({table:?}, {name:?})`"
            ),
            format!("allow it with `--allow-trigger {table}:{name}`"),
        )
    }

    /// Determines the columns that the trigger watches: those of `UPDATE OF`, which come from the
    /// catalog, or those of its WHEN condition. A list with a generated column is ignored, because
    /// that column's inputs are not traced.
    pub(super) fn read_columns(&mut self, table: &Table) {
        let is_plain = |name: &String| {
            let position = table.column(name);
            position.is_some_and(|position| !table.columns[position].generated)
        };
        let compared = compared_columns(&self.definition).unwrap_or_default();
        let mut lists = [std::mem::take(&mut self.columns), compared].into_iter();
        let list = lists.find(|names| !names.is_empty() && names.iter().all(is_plain));
        self.columns = list.unwrap_or_default();
    }

    fn may_fire(&self, operation: &RowOperation) -> bool {
        let events = self.events & operation.events;
        let is_changed = |column: &String| operation.changed.contains(column.as_str());
        let looks_at = self.columns.is_empty() || self.columns.iter().any(is_changed);
        events & (INSERT | DELETE) != 0 || events & UPDATE != 0 && looks_at
    }

    /// Whether the trigger may change this column of an updated row.
    pub(super) fn may_assign(&self, column: &str) -> bool {
        let is_argument = || self.definition.contains(&format!("'{column}'"));
        let in_body = || Words::of(&self.source).is_none_or(|body| body.may_assign(column));
        self.precedes_update() && (is_argument() || in_body())
    }

    fn precedes_update(&self) -> bool {
        self.events & (BEFORE_ROW | UPDATE) == BEFORE_ROW | UPDATE
    }

    /// Like [`may_assign`](Self::may_assign), but it also considers that the function may be in
    /// another language, or return another row than `NEW`.
    pub(super) fn may_change(&self, column: &str) -> bool {
        let source = self.source.to_lowercase();
        let returns_other = source.split("return").skip(1).any(|rest| {
            let value = rest.split(';').next().unwrap_or_default();
            !["new", "old", "null"].contains(&value.trim())
        });
        let is_unclear = returns_other
            || self.writes != Writes::Nothing
            || source.contains(&column.to_lowercase());
        self.may_assign(column) || self.precedes_update() && is_unclear
    }

    /// The columns that the trigger sets to the current time or a new version number on every
    /// change. Any other writer of the row changes them too, which must not make an undo stuck.
    pub(super) fn stamps(&self) -> Vec<String> {
        if self.events & UPDATE == 0 {
            return Vec::new();
        }
        if self.function == "moddatetime" {
            // `moddatetime` comes with PostgreSQL, and sets the column named in its argument to the
            // current time.
            let argument = self.definition.rsplit_once("moddatetime('");
            let argument = argument.and_then(|(_, rest)| rest.split_once('\''));
            return argument
                .map(|(name, _)| name.to_owned())
                .into_iter()
                .collect();
        }
        stamped_columns(&self.source)
    }
}

/// The columns that a trigger's WHEN condition compares, if that condition is just
/// `OLD.a IS DISTINCT FROM NEW.a`, or several such terms joined by OR.
fn compared_columns(definition: &str) -> Option<Vec<String>> {
    let (_, condition) = definition.split_once(" WHEN (")?;
    let (condition, _) = condition.rsplit_once(") EXECUTE ")?;
    let is_simple = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b == b'_' || b.is_ascii_alphanumeric())
    };
    // The compared value may be cast first, as a varchar always is.
    let column = |side: &str, row: &str| {
        let name = side
            .split("::")
            .next()?
            .strip_prefix(row)?
            .trim_matches('"');
        is_simple(name).then(|| name.to_owned())
    };
    let plain = condition.replace(['(', ')'], "");
    let terms = plain.split(" OR ").map(|term| {
        let (old, new) = term.split_once(" IS DISTINCT FROM ")?;
        let old = column(old, "old.")?;
        (column(new, "new.")? == old).then_some(old)
    });
    terms.collect()
}

/// The columns that a PL/pgSQL function sets to the current time or increments, and sets to nothing
/// else.
fn stamped_columns(source: &str) -> Vec<String> {
    let lines = source
        .lines()
        .map(|line| line.split("--").next().unwrap_or_default());
    let words: Vec<String> = lines
        .flat_map(str::split_whitespace)
        .map(str::to_lowercase)
        .collect();
    let text = words.join(" ");
    // The function may depend on the operation. A creation time that only an INSERT sets would be
    // lost when an undo inserts a deleted row again.
    if text.contains("tg_op") || text.contains("/*") {
        return Vec::new();
    }
    let (mut stamped, mut other) = (Vec::new(), HashSet::new());
    for statement in text.split(';') {
        let starts = ["begin ", "then ", "else "].iter();
        let start = starts.filter_map(|word| Some(statement.rfind(word)? + word.len()));
        let statement = statement[start.max().unwrap_or(0)..].trim();
        let Some((target, value)) = statement.split_once('=') else {
            continue;
        };
        let target = target.trim_end_matches(':').trim();
        let Some(column) = target.strip_prefix("new.") else {
            continue;
        };
        let column = column.trim_matches('"').to_owned();
        if is_stamp(&column, value.trim()) {
            stamped.push(column);
        } else {
            other.insert(column);
        }
    }
    stamped.retain(|column| !other.contains(column));
    stamped
}

fn is_stamp(column: &str, value: &str) -> bool {
    const CLOCKS: &[&str] = &["now()", "timestamp", "current_date", "localtime"];
    let of_row = value.contains("new.") || value.contains("old.");
    let counts = ["old", "new"]
        .iter()
        .any(|row| value == format!("{row}.{column} + 1"));
    counts || !of_row && CLOCKS.iter().any(|clock| value.contains(clock))
}

impl RowOperation {
    /// The operations that a statement performs directly.
    pub(super) fn by_statement(write: &WriteStatement) -> Self {
        let events = match write.kind {
            WriteKind::Insert if write.updates_on_conflict => INSERT | UPDATE,
            WriteKind::Insert => INSERT,
            WriteKind::Update => UPDATE,
            WriteKind::Delete => DELETE,
        };
        let changed = write.assigned.iter().cloned().collect();
        Self { events, changed }
    }

    /// The operation that a foreign key's action performs.
    pub(super) fn by_key(effect: &Effect) -> Self {
        let (events, columns) = match effect {
            Effect::Delete => (DELETE, &[][..]),
            Effect::Update(columns) => (UPDATE, &columns[..]),
        };
        let changed = columns.iter().map(ToString::to_string).collect();
        Self { events, changed }
    }

    /// The operations that the undo of these rows performs.
    pub(super) fn by_undo(undo: &UndoTable, table: &Table) -> Self {
        let mut operation = Self {
            events: trigger_events::by_undo(undo),
            changed: BTreeSet::new(),
        };
        for row in &undo.rows {
            if let (Some(before), Some(after)) = (&row.before, &row.after) {
                let columns = undo.columns.iter().enumerate();
                let changed = columns.filter(|(c, _)| before.values[*c] != after.values[*c]);
                for (_, column) in changed {
                    if !operation.changed.contains(&*column.name) {
                        operation.changed.insert(column.name.to_string());
                    }
                }
            }
        }
        let mut unique = table.unique.iter();
        if unique.any(|index| may_have_exchanged(undo, table, index)) {
            operation.events |= INSERT | DELETE;
        }
        operation
    }

    /// The operations that the undo of `self` will perform, as far as the statement's text shows.
    pub(super) fn undone(&self, table: &Table) -> Self {
        let opposites = [(INSERT, DELETE), (DELETE, INSERT), (UPDATE, UPDATE)].into_iter();
        let opposites = opposites.filter(|(event, _)| self.events & event != 0);
        let mut events = opposites.fold(0, |all, (_, opposite)| all | opposite);
        if self.assigns_key(table) {
            // To undo a key change, the undo deletes the row and inserts one with the old key.
            events |= INSERT | DELETE;
        }
        Self {
            events,
            changed: self.changed.clone(),
        }
    }

    pub(super) fn assigns_key(&self, table: &Table) -> bool {
        let mut key = table.key.iter();
        key.any(|&column| self.changed.contains(&*table.columns[column].name))
    }

    /// Whether the operation evaluates a column's default, or with `None` the table's CHECK
    /// constraints.
    pub(super) fn evaluates(&self, default_of: Option<&str>) -> bool {
        let is_assigned = default_of.is_none_or(|column| self.changed.contains(column));
        self.events & INSERT != 0 || self.events & UPDATE != 0 && is_assigned
    }

    /// The table's triggers that the operation may fire.
    pub(super) fn fires<'t>(&self, info: &'t TableInfo) -> Vec<&'t Trigger> {
        let mut operation = self.clone();
        if info.table.storage.len() > 1 && self.assigns_key(&info.table) {
            // The row may move to another partition.
            operation.events |= INSERT | DELETE;
        }
        let is_assigned = |column: &&String| {
            let mut triggers = info.triggers.iter();
            triggers.any(|trigger| trigger.may_fire(self) && trigger.may_assign(column))
        };
        let watched = info.triggers.iter().flat_map(|trigger| &trigger.columns);
        operation
            .changed
            .extend(watched.filter(is_assigned).cloned());
        let triggers = info.triggers.iter();
        triggers
            .filter(|trigger| trigger.may_fire(&operation))
            .collect()
    }
}

/// Whether rows may have swapped their values in a unique index. The undo then deletes one of them
/// temporarily.
fn may_have_exchanged(undo: &UndoTable, table: &Table, index: &UniqueIndex) -> bool {
    let place = |column: usize| {
        let name = &table.columns.get(column)?.name;
        undo.columns.iter().position(|known| known.name == *name)
    };
    let columns = index.columns.iter().chain(&index.depends_on);
    let places: Vec<usize> = columns.filter_map(|&column| place(column)).collect();
    let has_changed = |row: &&UndoRow| match (&row.before, &row.after) {
        (Some(before), Some(after)) => {
            let mut places = places.iter();
            places.any(|&place| before.values[place] != after.values[place])
        }
        _ => false,
    };
    let rows: Vec<&UndoRow> = undo.rows.iter().filter(has_changed).collect();
    // Whether one row now has a value that another had before. Assume so if equal values may have
    // different bytes.
    let meet = |column: &usize| {
        let (Some(place), Some(known)) = (place(*column), table.columns.get(*column)) else {
            return true;
        };
        let images = |image: fn(&UndoRow) -> &Option<_>| {
            let images = rows.iter().filter_map(move |row| image(row).as_ref());
            images.map(move |image: &crate::at::image::RowImage| &image.values[place])
        };
        let before: HashSet<_> = images(|row| &row.before).collect();
        known.equality != Equality::Bytes || images(|row| &row.after).any(|v| before.contains(v))
    };
    rows.len() > 1 && index.columns.iter().all(meet)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_and_version_columns_are_found_in_trigger_source() {
        for (source, columns) in [
            (
                "BEGIN NEW.updated_at = now(); RETURN NEW; END",
                vec!["updated_at"],
            ),
            (
                "begin\n  -- the time = now\n  new.\"updated_at\" := CURRENT_TIMESTAMP at time zone \
                 'utc';\n  NEW.version = OLD.version + 1;\n  return new;\nend;",
                vec!["updated_at", "version"],
            ),
            (
                "BEGIN IF (NEW IS DISTINCT FROM OLD) THEN NEW.updated_at := current_timestamp; \
                 END IF; RETURN NEW; END;",
                vec!["updated_at"],
            ),
            // No timestamp or version columns: the value derives from the row, or is not always set
            // in the same way.
            (
                "BEGIN NEW.balance = NEW.balance - NEW.fee; RETURN NEW; END",
                vec![],
            ),
            (
                "BEGIN NEW.a = now(); NEW.a = OLD.a; RETURN NEW; END",
                vec![],
            ),
            (
                "BEGIN IF TG_OP = 'INSERT' THEN NEW.made = now(); END IF; RETURN NEW; END",
                vec![],
            ),
        ] {
            assert_eq!(stamped_columns(source), columns, "{source}");
        }
    }

    #[test]
    fn compared_columns_are_read_from_simple_when_conditions() {
        let definition = |condition: &str| {
            format!(
                "CREATE TRIGGER t AFTER UPDATE ON public.x FOR EACH ROW WHEN ({condition}) \
                 EXECUTE FUNCTION f()"
            )
        };
        let columns = |condition: &str| compared_columns(&definition(condition));
        let one = "(old.price IS DISTINCT FROM new.price)";
        assert_eq!(columns(one), Some(vec!["price".to_owned()]));
        let two = "(((old.a)::text IS DISTINCT FROM (new.a)::text) OR (old.\"B\" IS DISTINCT FROM \
                   new.\"B\"))";
        assert_eq!(columns(two), Some(vec!["a".to_owned(), "B".to_owned()]));
        for other in [
            "(old.* IS DISTINCT FROM new.*)",
            "(old.a IS DISTINCT FROM new.b)",
            "((old.a IS DISTINCT FROM new.a) AND new.b)",
            "(new.a > 0)",
        ] {
            assert_eq!(columns(other), None, "{other}");
        }
        assert_eq!(
            compared_columns("CREATE TRIGGER t EXECUTE FUNCTION f()"),
            None
        );
    }
}
