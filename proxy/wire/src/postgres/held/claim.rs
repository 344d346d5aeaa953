//! The locks of a local transaction that has stepped aside for the other connections of its XID.
//!
//! Those share its session, so the server would grant them the same locks. The proxy therefore makes
//! a statement wait unless its text shows that it needs none of them.

use std::hash::{DefaultHasher, Hasher as _};

use super::{Kind, Sql, sql::mentions};
use crate::target::without_comments;

/// The locks of one local transaction. It keeps this alive until it ends.
#[derive(Debug)]
pub struct Claim(pub(super) Vec<Lock>);

/// What one statement has locked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lock {
    Advisory(Spelling),
    /// Some rows of the table with this name.
    Rows(String),
}

/// A statement as it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Spelling {
    /// A hash of its text without comments, numbers and strings.
    shape: u64,
    /// A hash of its text without comments, and of its parameters.
    whole: u64,
}

impl Spelling {
    pub(super) fn of(mut text: &[u8], parameters: &[u8]) -> Self {
        let (mut shape, mut whole) = (DefaultHasher::new(), DefaultHasher::new());
        let mut is_in_string = false;
        loop {
            if !is_in_string {
                text = without_comments(text);
            }
            let Some((&byte, rest)) = text.split_first() else {
                break;
            };
            is_in_string ^= byte == b'\'';
            if !is_in_string && !matches!(byte, b'0'..=b'9' | b'-') {
                shape.write_u8(byte);
            }
            whole.write_u8(byte);
            text = rest;
        }
        whole.write(parameters);
        Self {
            shape: shape.finish(),
            whole: whole.finish(),
        }
    }
}

impl Claim {
    /// Whether a statement, with the effects of its calls, may need one of the locks.
    pub(super) fn excludes(&self, sql: &Sql, parameters: &[u8]) -> bool {
        let has_hidden_tables = sql.effects.writes_rows
            || matches!(sql.kind, Kind::Procedure)
            || sql.effects.locks_rows && sql.locking.is_none();
        let needs_rows = sql.is_write() || sql.effects.locks_rows || sql.kind == Kind::Lock;
        self.0.iter().any(|lock| match lock {
            // The same statement with other values takes another lock.
            Lock::Advisory(taken) => {
                let wanted = || Spelling::of(&sql.text, parameters);
                sql.effects.takes.is_some() && (wanted().shape != taken.shape || wanted() == *taken)
            }
            Lock::Rows(table) => has_hidden_tables || needs_rows && mentions(&sql.text, table),
        })
    }
}
