//! Responses that may be wrong if another transaction's undecided change is rolled back.

use bytes::Bytes;

use crate::{
    ErrorResponse,
    postgres::message::{parameter_values, string},
};

/// A response that depends on rows which another global transaction may still undo. The proxy must
/// wait until no rollback can change the response before the client relies on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The statement affected this many rows, but might find more if another global transaction
    /// rolls back.
    Missed(Search, u64),
    /// An INSERT inserted nothing, perhaps because of a conflicting row that may still be undone.
    Skipped,
    /// A statement failed with this unique violation.
    Duplicate(ErrorResponse),
}

/// A statement that looks up rows and may not find them, as the client sent it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Search {
    /// The statement may match several rows, so it can miss one even if it affects another.
    is_plural: bool,
    /// The statement is a locking read, and no write.
    pub(crate) only_locks: bool,
    skips_locked: bool,
    sql: Bytes,
    /// The parameter types, as Parse and ParameterDescription list them.
    pub(crate) types: Bytes,
    /// The parameter formats and values, as Bind lists them.
    pub(crate) values: Bytes,
}

/// An empty list in the wire format: only a count of zero.
pub(crate) const NONE: &[u8] = b"\0\0";

impl Search {
    /// Describes a statement that looks up rows. `is_plural` means that it may match several rows.
    /// The session adds the text and the parameters.
    #[must_use]
    pub fn new(is_plural: bool) -> Self {
        Self {
            is_plural,
            ..Self::default()
        }
    }

    /// Marks the statement as a locking read.
    #[must_use]
    pub fn only_locking(self) -> Self {
        Self {
            only_locks: true,
            ..self
        }
    }

    /// Sets whether the statement has SKIP LOCKED.
    #[must_use]
    pub fn skipping_locked(self, skips_locked: bool) -> Self {
        Self {
            skips_locked,
            ..self
        }
    }

    /// Whether the statement has SKIP LOCKED.
    #[must_use]
    pub fn skips_locked(&self) -> bool {
        self.skips_locked
    }

    /// The statement's text.
    #[must_use]
    pub fn sql(&self) -> &[u8] {
        &self.sql
    }

    /// Whether the two statements differ at most in their parameter values.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        (&self.sql, &self.types) == (&other.sql, &other.types)
    }

    /// Adds the text and the parameter types from the rest of a Query or Parse message. Returns
    /// `None` if the message is truncated.
    pub(crate) fn parsed(self, body: &[u8]) -> Option<Self> {
        let (sql, types) = string(body);
        let types = if types.is_empty() { NONE } else { types };
        let count = usize::from(u16::from_be_bytes(*types.first_chunk()?));
        (sql.len() < body.len() && types.len() == 2 + 4 * count).then(|| Self {
            sql: Bytes::copy_from_slice(sql),
            types: Bytes::copy_from_slice(types),
            values: Bytes::from_static(b"\0\0\0\0"),
            ..self
        })
    }

    /// Adds the parameters from the rest of a Bind message. Returns `None` if the message is
    /// truncated.
    pub(crate) fn bound(self, body: &[u8]) -> Option<Self> {
        let values = Bytes::copy_from_slice(parameter_values(body)?);
        Some(Self { values, ..self })
    }
}

impl Doubt {
    /// Returns what must be rechecked for a statement that has returned only its first rows: it may
    /// have missed rows, if it can match several.
    pub(crate) fn of_suspended(search: &Search) -> Option<Self> {
        search.is_plural.then(|| Self::Missed(search.clone(), 0))
    }

    /// Whether this response can be rechecked now. A failed transaction cannot run statements, so
    /// only unique violations are rechecked before a rollback to a savepoint.
    pub(crate) fn is_due(&self, has_failed: bool) -> bool {
        !has_failed || matches!(self, Self::Duplicate(_))
    }

    /// Returns what must be rechecked, if the command tag shows that the statement may have missed
    /// rows or that an INSERT inserted nothing.
    pub(crate) fn of(search: Option<&Search>, tag: &[u8]) -> Option<Self> {
        let tag = std::str::from_utf8(string(tag).0).ok()?;
        let rows = tag.rsplit(' ').next().and_then(|rows| rows.parse().ok());
        match (search, rows.unwrap_or(0)) {
            (Some(search), rows) if rows == 0 || search.is_plural => {
                Some(Self::Missed(search.clone(), rows))
            }
            _ => (tag == "INSERT 0 0").then_some(Self::Skipped),
        }
    }
}
