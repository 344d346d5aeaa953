//! Recognizes the DDL that must not pass undecided rows, because a later undo would no longer fit.

use std::{borrow::Cow, ops::Range};

use super::{Syntax, Text};

/// What a migration does with the existing rows of its tables, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// It adds plain columns or changes defaults. An undo copes with that, or reports that it cannot.
    Extends,
    /// It may remove, move, convert or validate them.
    Changes,
    /// It copies them to a new table.
    Copies,
}

/// The statements of one text that change or copy tables. Indexes, grants and comments do not count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Migration {
    pub reach: Reach,
    /// The names of its tables, as far as the text shows them, and perhaps other words.
    pub names: Vec<String>,
    /// Whether it may also change the rows of tables that it does not name.
    pub goes_further: bool,
}

/// The first words of the statements that change tables.
const VERBS: [&str; 4] = ["alter", "drop", "rename", "truncate"];

/// All words of a text in lowercase, also those in its strings and comments.
fn words(sql: &str) -> impl Iterator<Item = String> {
    let words = sql.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    words.filter(|it| !it.is_empty()).map(str::to_lowercase)
}

/// Turns each comment that MySQL or MariaDB runs, such as `/*!40000 DROP TABLE a */`, into plain text.
fn with_executable_comments_opened(sql: &str) -> Cow<'_, str> {
    if !sql.contains("/*!") && !sql.contains("/*M!") {
        return sql.into();
    }
    let sql = sql.replace("/*M!", "/*!");
    let mut parts = sql.split("/*!");
    let first = parts.next().map(str::to_owned);
    let opened = parts.map(|rest| {
        let rest = rest.trim_start_matches(|it: char| it.is_ascii_digit());
        rest.replacen("*/", " ", 1)
    });
    Vec::from_iter(first.into_iter().chain(opened))
        .join(" ")
        .into()
}

impl Migration {
    /// A test fixture or a restore that also empties or drops `undo_log` leaves nothing to undo, and does
    /// not count. Neither do other changes of that table.
    pub fn of(sql: &str, syntax: Syntax) -> Option<Self> {
        let sql = match syntax {
            Syntax::Postgres | Syntax::Sqlite => sql.into(),
            Syntax::MySql => with_executable_comments_opened(sql),
        };
        match Text::of(&sql, syntax) {
            Some(text) => Self::of_tokens(&text),
            None => Self::of_unreadable(&sql).filter(|it| !it.names_undo_log()),
        }
    }

    /// What this migration and another do together.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.reach = self.reach.max(other.reach);
        self.names.extend(other.names);
        self.goes_further |= other.goes_further;
        self
    }

    fn names_undo_log(&self) -> bool {
        self.names.iter().any(|name| name == "undo_log")
    }

    fn of_tokens(text: &Text<'_>) -> Option<Self> {
        let mut found = Vec::new();
        for statement in text.parts(text.indexes(), ';') {
            let Some((reach, places)) = text.migration(statement.clone()) else {
                continue;
            };
            let names = places.filter_map(|it| text.name(it));
            let migration = Self {
                reach,
                names: names.map(Cow::into_owned).collect(),
                goes_further: text.goes_further(&statement),
            };
            if !migration.names_undo_log() || reach == Reach::Copies {
                found.push(migration);
            } else if text.is(statement.start, &["drop", "truncate"]) {
                return None;
            }
        }
        found.into_iter().reduce(Self::and)
    }

    /// For a text that the lexer refuses, such as one with the quotes of SQLite.
    fn of_unreadable(sql: &str) -> Option<Self> {
        let names = Vec::from_iter(words(sql));
        let is_ddl = VERBS.contains(&names.first()?.as_str());
        is_ddl.then_some(Self {
            reach: Reach::Changes,
            names,
            goes_further: true,
        })
    }
}

impl Text<'_> {
    /// Cuts a range of tokens at each `separator` outside of parentheses.
    fn parts(&self, whole: Range<usize>, separator: char) -> Vec<Range<usize>> {
        let is_cut = |&it: &usize| self.tokens[it].depth == 0 && self.is_symbol(it, separator);
        let mut start = whole.start;
        let ends = whole.clone().filter(is_cut).chain([whole.end]);
        let parts = ends.map(|end| std::mem::replace(&mut start, end + 1)..end);
        parts.filter(|part| !part.is_empty()).collect()
    }

    fn first(&self, mut range: Range<usize>, words: &[&str]) -> Option<usize> {
        range.find(|&it| self.is(it, words))
    }

    /// See [`Migration::goes_further`]. The CASCADE of DROP TABLE removes only views and foreign keys.
    fn goes_further(&self, &Range { start, end }: &Range<usize>) -> bool {
        self.is(start, &["do"])
            || self.is(start, &["drop"]) && !self.is(start + 1, &["table"])
            || self.is(start, &["truncate"]) && self.is(end - 1, &["cascade"])
    }

    /// What one statement does, and the tokens that may name its tables.
    fn migration(&self, statement: Range<usize>) -> Option<(Reach, Range<usize>)> {
        let Range { start, end } = statement;
        let is = |verb: &str| self.is(start, &[verb]);
        if is("do") && self.syntax == Syntax::Postgres {
            let block = &self.sql[self.tokens[start].span.start..self.tokens[end - 1].span.end];
            // Only the locks that it takes show which tables it changes.
            let has_ddl = words(block).any(|word| VERBS.contains(&word.as_str()));
            return has_ddl.then_some((Reach::Changes, end..end));
        }
        let modifiers = ["or", "replace", "unlogged", "online", "ignore"];
        let object = (start + 1..end).find(|&it| !self.is(it, &modifiers))?;
        let is_of_table = self.is(object, &["table", "tables"]);
        let drops_more = self.is(object, &["schema", "owned"]) || self.is(end - 1, &["cascade"]);
        if is("truncate")
            || is("rename") && is_of_table
            || is("drop") && (is_of_table || drops_more)
        {
            Some((Reach::Changes, object..end))
        } else if is("alter") && is_of_table && self.is(object - 1, &["ignore"]) {
            // Even a new index then deletes rows.
            Some((Reach::Changes, object..end))
        } else if is("alter") && is_of_table {
            self.alteration(object + 1..end)
        } else if is("create") && is_of_table {
            let is_query = |&it: &usize| {
                self.is(it, &["select"])
                    || self.is(it - 1, &["as"]) && self.is(it, &["table", "execute"])
            };
            let replaces = self.is(start + 1, &["or"]);
            match (object..end).find(is_query) {
                Some(query) => Some((Reach::Copies, if replaces { object } else { query }..end)),
                None => replaces.then_some((Reach::Changes, object..end)),
            }
        } else {
            None
        }
    }

    /// Like [`migration`](Self::migration), for the words after ALTER TABLE.
    fn alteration(&self, words: Range<usize>) -> Option<(Reach, Range<usize>)> {
        let precedes_name =
            |it: usize| self.is(it, &["if", "exists", "only"]) || self.precedes_table(it);
        let name = words.clone().find(|&it| !precedes_name(it))?;
        let actions = self.parts(name + 1..words.end, ',').into_iter();
        let reach = actions.filter_map(|action| self.reach(action)).max()?;
        // EXCHANGE PARTITION names a second table.
        let has_other = self.first(name..words.end, &["table"]).is_some();
        Some((reach, name..if has_other { words.end } else { name + 1 }))
    }

    /// What one action of ALTER TABLE does.
    fn reach(&self, action: Range<usize>) -> Option<Reach> {
        const CONSTRAINTS: &[&str] = &[
            "check",
            "constraint",
            "exclude",
            "foreign",
            "not",
            "partition",
            "primary",
        ];
        const INDEXES: &[&str] = &["fulltext", "index", "key", "keys", "spatial", "unique"];
        let (first, is_mysql) = (action.start, self.syntax == Syntax::MySql);
        let has = |words: &[&str]| self.first(action.clone(), words).is_some();
        // MySQL's table options need no commas between them.
        let is_note =
            self.is(first, &["algorithm", "comment", "lock", "owner"]) && action.len() <= 3;
        let is_switch = self.is(first, &["disable", "enable"]) && has(&["trigger"]);
        if is_note || is_switch || is_mysql && self.is(first + 1, INDEXES) {
            return None;
        }
        let adds_column = self.is(first, &["add"])
            && !self.is(first + 1, CONSTRAINTS)
            && !has(&["as", "auto_increment", "primary", "unique"]);
        let changes_default = self.is(first, &["alter"]) && has(&["default"]) && !has(&["type"]);
        // Such a statement cannot run in a transaction, whose commit could check it.
        let is_concurrent = has(&["concurrently"]);
        Some(if adds_column || changes_default || is_concurrent {
            Reach::Extends
        } else {
            Reach::Changes
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Reach::*, Syntax::*, *};

    #[test]
    fn ddl_is_sorted_by_what_it_does_with_rows() {
        for (syntax, sql, reach) in [
            (Postgres, "TRUNCATE job", Changes),
            (
                Postgres,
                "/* why */ DROP TABLE IF EXISTS a, s.\"job\";",
                Changes,
            ),
            (
                Postgres,
                "ALTER TABLE IF EXISTS ONLY s.job RENAME TO a",
                Changes,
            ),
            (
                Postgres,
                "ALTER TABLE job ADD a int, ALTER b TYPE text",
                Changes,
            ),
            (Postgres, "ALTER TABLE job ADD CHECK (a > 0)", Changes),
            (
                Postgres,
                "ALTER TABLE job ADD a int GENERATED ALWAYS AS (b) STORED",
                Changes,
            ),
            (
                Postgres,
                "ALTER TABLE job ADD a numeric(3, 1) NOT NULL DEFAULT 0",
                Extends,
            ),
            (
                Postgres,
                "SET a = 1; ALTER TABLE job ALTER a DROP DEFAULT",
                Extends,
            ),
            (
                Postgres,
                "CREATE UNLOGGED TABLE a AS SELECT * FROM job",
                Copies,
            ),
            (Postgres, "CREATE TABLE a AS TABLE job", Copies),
            (MySql, "RENAME TABLE `job` TO a, b TO `job`", Changes),
            (Postgres, "ALTER TABLE `job` ADD `it's` int", Changes),
            (MySql, "CREATE OR REPLACE TABLE job (id int)", Changes),
            (MySql, "ALTER IGNORE TABLE job ADD UNIQUE (a)", Changes),
            (
                MySql,
                "ALTER TABLE job COMMENT = '' ENGINE = MyISAM",
                Changes,
            ),
            (MySql, "CREATE TABLE a SELECT * FROM job", Copies),
            (
                MySql,
                "ALTER TABLE a EXCHANGE PARTITION p WITH TABLE job",
                Changes,
            ),
            (MySql, "/*!40000 DROP TABLE job */", Changes),
            (
                Postgres,
                "ALTER TABLE undo_log ADD a int; DROP TABLE job",
                Changes,
            ),
            (MySql, "CREATE TABLE a SELECT * FROM job, undo_log", Copies),
        ] {
            let migration = Migration::of(sql, syntax).expect(sql);
            assert_eq!(migration.reach, reach, "{sql}");
            assert!(migration.names.iter().any(|it| it == "job"), "{sql}");
        }
        let alter = Migration::of("ALTER TABLE a ADD job int REFERENCES job", Postgres);
        assert_eq!(alter.expect("it adds a column").names, ["a"]);
    }

    #[test]
    fn statements_that_leave_the_rows_alone_are_no_migrations() {
        for (syntax, sql) in [
            (Postgres, ""),
            (Postgres, "DO $$ BEGIN DELETE FROM job; END $$"),
            (Postgres, "SELECT 'DROP TABLE job'; TRUNCATE"),
            (Postgres, "CREATE TABLE a (job int REFERENCES job)"),
            (Postgres, "CREATE TEMP TABLE a AS SELECT * FROM job"),
            (Postgres, "CREATE INDEX CONCURRENTLY ON job (a)"),
            (Postgres, "DROP INDEX job_a; GRANT TRUNCATE ON job TO b"),
            (
                Postgres,
                "COMMENT ON TABLE job IS ''; ALTER TABLE job OWNER TO b",
            ),
            (
                MySql,
                "ALTER TABLE job ADD INDEX (a), DROP KEY b, ALGORITHM = INPLACE",
            ),
            (MySql, "DROP TEMPORARY TABLE job"),
            (MySql, "/*!40000 ALTER TABLE `job` DISABLE KEYS */"),
            (Postgres, "TRUNCATE job, undo_log"),
            (Postgres, "ALTER TABLE undo_log ADD a int"),
        ] {
            assert_eq!(Migration::of(sql, syntax), None, "{sql}");
        }
    }
}
