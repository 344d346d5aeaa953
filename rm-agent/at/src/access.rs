//! Tells from a statement's tokens, without the catalog, what it may read and which table it locks.

mod migration;
pub mod search;
mod tables;
mod written;

use std::{
    borrow::Cow,
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};

use crate::{
    mysql,
    named::keys::{Keys, Parameter, Rows},
    postgres, sqlite,
    statement::TableName,
    table::Table,
    token::{Token, TokenKind, is_keyword_at},
};

pub use self::{
    migration::{Migration, Reach},
    written::written_table,
};

/// The dialect of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    Postgres,
    MySql,
    Sqlite,
}

/// The tables, views and functions through which a statement may read rows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Names(Arc<str>);

impl Names {
    /// No identifier contains this character.
    const SEPARATOR: &str = "\0";
    const EVERYTHING: &str = "*";
    /// Precedes the table of a write, which reads only through that table's triggers or rules.
    const WRITTEN: char = '!';
    /// Precedes a word before a parenthesis, which may be a function.
    const CALLED: char = '(';

    /// The names of a statement that may read any table.
    pub fn everything() -> Self {
        Self(Self::EVERYTHING.into())
    }

    pub fn of<'a>(names: impl Iterator<Item = Cow<'a, str>>) -> Self {
        let names = Vec::from_iter(BTreeSet::from_iter(names));
        Self(names.join(Self::SEPARATOR).into())
    }

    pub fn is_everything(&self) -> bool {
        &*self.0 == Self::EVERYTHING
    }

    pub fn read(&self) -> impl Iterator<Item = &str> {
        let names = self.0.split(Self::SEPARATOR);
        names.filter(|name| !name.is_empty() && !name.starts_with([Self::WRITTEN, Self::CALLED]))
    }

    pub fn called(&self) -> impl Iterator<Item = &str> {
        let names = self.0.split(Self::SEPARATOR);
        names.filter_map(|name| name.strip_prefix(Self::CALLED))
    }

    pub fn written(&self) -> impl Iterator<Item = &str> {
        let names = self.0.split(Self::SEPARATOR);
        names.filter_map(|name| name.strip_prefix(Self::WRITTEN))
    }
}

/// How a statement locks rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Locking {
    /// It locks at most the rows that it inserts.
    NoExistingRows,
    /// UPDATE or DELETE.
    Write,
    /// An INSERT that expects a conflict, or REPLACE.
    Upsert,
    /// `SELECT … FOR UPDATE`.
    Read,
    /// It takes shared locks, does not wait for locks, or is too complex.
    Other,
}

/// What a statement's text shows about the rows that it reads and locks.
#[derive(Debug)]
pub struct Access {
    syntax: Syntax,
    pub locking: Locking,
    /// The table that it writes, or the first one that it selects from.
    pub table: Option<TableName>,
    /// It names no other table, and has no subquery.
    pub is_simple: bool,
    /// It is a `FOR UPDATE` that locks every row that it reads.
    pub locks_what_it_reads: bool,
    pub has_returning: bool,
    /// What it may read, apart from the rows that it writes.
    pub reads: Names,
    /// The functions that it may call.
    pub calls: Names,
    /// Parsed on first use.
    rows: OnceLock<Option<Rows>>,
}

impl Access {
    pub fn of(sql: &str, syntax: Syntax) -> Self {
        let known = Text::of(sql, syntax).and_then(|text| text.access());
        known.unwrap_or_else(|| Self::unknown(syntax))
    }

    /// Describes a statement whose text is unknown.
    pub fn unknown(syntax: Syntax) -> Self {
        Self {
            syntax,
            locking: Locking::Other,
            table: None,
            is_simple: false,
            locks_what_it_reads: false,
            has_returning: false,
            reads: Names::everything(),
            calls: Names::everything(),
            rows: OnceLock::new(),
        }
    }

    /// Whether the statement waits for the rows that it locks, and may name them by a key.
    pub fn may_name_rows(&self) -> bool {
        matches!(
            self.locking,
            Locking::Write | Locking::Upsert | Locking::Read
        )
    }

    /// The keys by which the statement `sql` names the rows that it locks in `table`, if it does.
    pub fn keys(
        &self,
        sql: &str,
        table: &Table,
        parameters: impl FnOnce() -> Vec<Parameter>,
    ) -> Option<Keys> {
        let parse = || Rows::of(sql, self.syntax, self.locking == Locking::Upsert);
        let rows = self.may_name_rows().then(|| self.rows.get_or_init(parse))?;
        rows.as_ref()?.keys(table, &parameters())
    }
}

struct Text<'a> {
    sql: &'a str,
    syntax: Syntax,
    tokens: Vec<Token>,
}

impl<'a> Text<'a> {
    fn of(sql: &'a str, syntax: Syntax) -> Option<Self> {
        let tokens = match syntax {
            Syntax::Postgres => postgres::lexer::tokenize(sql),
            Syntax::MySql => mysql::lexer::tokenize(sql),
            Syntax::Sqlite => sqlite::search_tokens::tokenize(sql),
        };
        Some(Self {
            sql,
            syntax,
            tokens: tokens.ok()?,
        })
    }

    fn is(&self, index: usize, words: &[&str]) -> bool {
        let is = |word: &&str| is_keyword_at(self.sql, &self.tokens, index, word);
        words.iter().any(is)
    }

    fn is_symbol(&self, index: usize, symbol: char) -> bool {
        self.tokens
            .get(index)
            .is_some_and(|it| it.is_symbol(symbol))
    }

    fn indexes(&self) -> std::ops::Range<usize> {
        0..self.tokens.len()
    }

    /// Whether one of the `first` words precedes one of the `second`.
    fn has_pair(&self, first: &[&str], second: &[&str]) -> bool {
        self.indexes()
            .any(|index| self.is(index, first) && self.is(index + 1, second))
    }

    /// The first of these words outside of parentheses.
    fn find(&self, start: usize, words: &[&str]) -> Option<usize> {
        (start..self.tokens.len()).find(|&it| self.tokens[it].depth == 0 && self.is(it, words))
    }

    /// The identifier at `index`, as the catalog has it.
    fn name(&self, index: usize) -> Option<Cow<'a, str>> {
        let name = self.spelled_name(index)?;
        let kept = postgres::skim::truncated(&name);
        if self.syntax == Syntax::Postgres && kept.len() < name.len() {
            return Some(kept.to_owned().into());
        }
        Some(name)
    }

    fn spelled_name(&self, index: usize) -> Option<Cow<'a, str>> {
        let token = self.tokens.get(index)?;
        let text = &self.sql[token.span.clone()];
        let quote = match token.kind {
            TokenKind::Word if text.bytes().any(|byte| byte.is_ascii_uppercase()) => {
                return Some(text.to_ascii_lowercase().into());
            }
            TokenKind::Word => return Some(text.into()),
            TokenKind::QuotedIdentifier => &text[..1],
            // SQLite takes a string for a name wherever it expects one.
            TokenKind::Text if self.syntax == Syntax::Sqlite => "'",
            // With ANSI_QUOTES, this is an identifier.
            TokenKind::Text if self.syntax == Syntax::MySql && text.starts_with('"') => "\"",
            _ => return None,
        };
        let name = text.get(1..text.len() - 1)?;
        Some(if name.contains(quote) && quote != "[" {
            name.replace(&quote.repeat(2), quote).into()
        } else {
            name.into()
        })
    }

    /// Returns `None` if the statement may run anything.
    fn access(&self) -> Option<Access> {
        let verb = self.find(0, &["select", "insert", "replace", "update", "delete"]);
        let is_several = self
            .indexes()
            .rev()
            .skip(1)
            .any(|it| self.is_symbol(it, ';'));
        let is_known = [
            "select", "insert", "replace", "update", "delete", "with", "show",
        ];
        if is_several || !self.is(0, &is_known) && !self.is_symbol(0, '(') {
            return None;
        }
        let place = verb.and_then(|verb| self.table_at(verb));
        let table = place.and_then(|place| {
            let schema = self.is_symbol(place - 1, '.').then(|| self.name(place - 2));
            Some(TableName {
                schema: schema.flatten().map(Cow::into_owned),
                name: self.name(place)?.into_owned(),
            })
        });
        let places = self.table_places();
        let has_subquery = (1..self.tokens.len()).any(|it| self.is(it, &["select", "table"]));
        let is_flat = verb == Some(0) && !has_subquery;
        let is_simple = is_flat && place.is_some() && places.iter().all(|it| Some(*it) == place);
        let is_call = |&index: &usize| self.is_symbol(index + 1, '(');
        let calls = || {
            let is_column_list = |index| Some(index) == place && !self.is(0, &["select"]);
            let calls = self
                .indexes()
                .filter(is_call)
                .filter(move |it| !is_column_list(*it));
            calls.filter_map(|it| Some(format!("{}{}", Names::CALLED, self.name(it)?).into()))
        };
        let reads = match &table {
            Some(table) if is_simple && !self.is(0, &["select"]) => {
                let written = format!("{}{}", Names::WRITTEN, table.name);
                Names::of(calls().chain([written.into()]))
            }
            _ => {
                let tables = places
                    .into_iter()
                    .chain(place)
                    .filter_map(|it| self.name(it));
                Names::of(calls().chain(tables))
            }
        };
        let locking = verb.map_or(Locking::Other, |verb| self.locking(verb));
        let locks_all = is_simple || is_flat && !self.has_pair(&["update"], &["of"]);
        Some(Access {
            syntax: self.syntax,
            locking,
            locks_what_it_reads: locking == Locking::Read && locks_all,
            table,
            is_simple,
            has_returning: self.find(0, &["returning"]).is_some(),
            reads,
            calls: Names::of(calls()),
            rows: OnceLock::new(),
        })
    }

    /// The index of the unqualified name of the verb's table.
    fn table_at(&self, verb: usize) -> Option<usize> {
        let mut index = if self.is(verb, &["select"]) {
            self.find(verb, &["from"])?
        } else {
            verb + 1
        };
        while self.is(index, &tables::FILLERS) {
            index += 1;
        }
        while self.is_symbol(index + 1, '.') {
            index += 2;
        }
        self.name(index).map(|_| index)
    }

    fn locking(&self, verb: usize) -> Locking {
        let has = |words: &[&str]| self.indexes().any(|index| self.is(index, words));
        let is_shared = self.has_pair(&["for", "key", "in"], &["share"]);
        let has_limit = has(&["nowait"]) || self.has_pair(&["update"], &["wait"]);
        if is_shared || has_limit || self.has_pair(&["skip"], &["locked"]) {
            Locking::Other
        } else if self.is(verb, &["update", "delete"]) {
            Locking::Write
        } else if self.is(verb, &["replace"])
            || self.is(verb + 1, &["ignore"])
            || self.has_pair(&["on"], &["conflict", "duplicate"])
        {
            Locking::Upsert
        } else if self.is(verb, &["select"]) && self.has_pair(&["for", "key"], &["update"]) {
            Locking::Read
        } else if has(&["update", "delete"]) {
            Locking::Other
        } else {
            Locking::NoExistingRows
        }
    }
}

#[cfg(test)]
mod tests;
