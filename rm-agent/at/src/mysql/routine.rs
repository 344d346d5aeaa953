//! Decides from its text whether a stored function only computes and reads.
//!
//! The server does not enforce the labels DETERMINISTIC, NO SQL and READS SQL DATA. It does reject
//! statements in a function that commit or are built at run time, so every effect has its keyword in
//! the text of the function, or of a function or view that it uses.

use std::collections::BTreeSet;

use sqlparser::dialect::MySqlDialect;

use super::{
    analysis::{Reader, split},
    lexer::tokenize,
    statement::xa,
    text::normalize,
    uses::Uses,
};
use crate::statement::Unsupported;

/// The keywords of effects other than INSERT, REPLACE, UPDATE, DELETE and SET.
const EFFECTS: &[&str] = &[
    "ALTER",
    "BINLOG",
    "CALL",
    "CHANGE",
    "CLONE",
    "CREATE",
    "DROP",
    "DUMPFILE",
    "INSTALL",
    "KILL",
    "LOAD",
    "OUTFILE",
    "PURGE",
    "RELEASE",
    "RESTART",
    "ROLLBACK",
    "SAVEPOINT",
    "SHUTDOWN",
    "UNINSTALL",
    "XA",
];

/// Returns the tables and functions that a stored function uses, or what else it does. `definition`
/// and `sql_mode` are from SHOW CREATE FUNCTION.
pub fn uses(definition: &str, sql_mode: &str) -> Result<Uses, Unsupported> {
    let is_misread = |mode: &&str| match *mode {
        "ORACLE" | "MSSQL" => true,
        "NO_BACKSLASH_ESCAPES" => definition.contains('\\'),
        _ => false,
    };
    if let Some(mode) = sql_mode.split(',').find(is_misread) {
        return Err(xa(format!("it was created with the sql_mode {mode}")));
    }
    let definition = normalize(definition.as_bytes(), sql_mode.contains("ANSI_QUOTES"));
    let definition = definition.map_err(|error| xa(format!("it contains {}", error.0)))?;
    let mut all = Uses::default();
    let mut variables = BTreeSet::new();
    let text = from_parameters(&definition)?;
    for (number, part) in split(text).unwrap_or(vec![text]).into_iter().enumerate() {
        let Some(reader) = Reader::new(part, tokenize, MySqlDialect {})? else {
            continue;
        };
        if number == 0 {
            variables.extend(reader.names(reader.items(1)));
        }
        reader.check_effects(&mut variables)?;
        let uses = reader.uses(0..reader.tokens.len())?;
        all.tables.extend(uses.tables);
        all.with_queries.extend(uses.with_queries);
        all.functions.extend(uses.functions);
    }
    Ok(all)
}

/// The definition from the opening parenthesis of its parameters on.
fn from_parameters(definition: &str) -> Result<&str, Unsupported> {
    let tokens = tokenize(definition).map_err(|error| xa(format!("it contains {}", error.0)))?;
    let open = tokens.iter().position(|token| token.is_symbol('('));
    let open = open.ok_or_else(|| xa("it has no parameter list"))?;
    // A locking read would not notice that such a function merges its rows.
    if tokens[..open]
        .iter()
        .any(|t| t.is_word(definition, "AGGREGATE"))
    {
        return Err(xa("it is an aggregate function"));
    }
    Ok(&definition[tokens[open].span.start..])
}

impl Reader<'_> {
    /// Checks the text between two semicolons, and adds the local variables that it declares.
    fn check_effects(&self, variables: &mut BTreeSet<String>) -> Result<(), Unsupported> {
        self.no_reserved_names()?;
        let contains = |word: &str| xa(format!("it contains {}", word.to_ascii_uppercase()));
        if let Some(word) = self.writing_keyword() {
            return Err(contains(word));
        }
        let mut signals = false;
        for index in 0..self.tokens.len() {
            if self.locking_clause(index).is_some() {
                return Err(xa("it has a locking clause"));
            } else if self.is_keyword(index, EFFECTS) {
                return Err(contains(&self.sql[self.tokens[index].span.clone()]));
            } else if self.is_keyword(index, &["DECLARE"])
                && !self.word_at(index + 2, "HANDLER")
                && !self.word_at(index + 2, "CURSOR")
            {
                variables.extend(self.names(self.items(index + 1)));
            } else if self.is_keyword(index, &["SIGNAL", "RESIGNAL"]) {
                // The SET of these statements describes the error.
                signals = true;
            } else if self.is_keyword(index, &["SET"])
                && !signals
                && !self.follows(index, &["CHARACTER", "CHAR"])
                && !self.symbol_at(index + 1, '(')
                && !self.items(index + 1).all(|at| self.assigns(at, variables))
            {
                return Err(xa("it sets a system variable"));
            }
        }
        Ok(())
    }

    /// Whether the assignment at `index` is to a user variable, or to one of these local variables.
    fn assigns(&self, index: usize, variables: &BTreeSet<String>) -> bool {
        match self.name_at(index) {
            Some(name) => {
                variables.contains(&name.to_lowercase())
                    && (self.symbol_at(index + 1, '=') || self.symbol_at(index + 1, ':'))
            }
            None => self.symbol_at(index, '@') && !self.symbol_at(index + 1, '@'),
        }
    }

    fn names(&self, places: impl Iterator<Item = usize>) -> impl Iterator<Item = String> {
        places.filter_map(|at| Some(self.name_at(at)?.to_lowercase()))
    }

    /// The first token of each item in the comma-separated list that begins at `first`.
    pub(super) fn items(&self, first: usize) -> impl Iterator<Item = usize> {
        let depth = first.checked_sub(1).map_or(0, |before| {
            self.tokens[before].depth + usize::from(self.symbol_at(before, '('))
        });
        let list = (first..self.tokens.len()).take_while(move |&at| self.tokens[at].depth >= depth);
        list.filter(move |&at| {
            at == first || self.symbol_at(at - 1, ',') && self.tokens[at - 1].depth == depth
        })
    }
}
