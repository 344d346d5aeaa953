//! The limits of statements and undo records, each with its unit and rationale.

/// Maximum length of an SQL text that is analyzed, in bytes.
pub const MAX_SQL_BYTES: usize = 64 * 1024 * 1024;

/// Maximum number of words, values and symbols in such a text. That is enough for an INSERT of 10,000
/// rows with 200 columns.
pub const MAX_SQL_TOKENS: usize = 4 * 1024 * 1024;

/// The same for a statement that writes or locks, without an INSERT's rows of constants and parameters.
/// Each takes several hundred bytes in the syntax tree.
pub const MAX_PARSED_TOKENS: usize = 1024 * 1024;

/// Maximum number of parts of one expression, such as names, constants and operators. Each part can
/// make the syntax tree one level deeper.
pub const MAX_EXPRESSION: usize = 50_000;

/// Maximum number of rows that one branch can change or lock. With more rows, the undo record and
/// the list of locks would become large. Split the work into several branches instead.
pub const MAX_ROWS_PER_BRANCH: usize = 10_000;

/// Maximum number of row locks of one branch. The coordinator accepts no more.
pub const MAX_ROW_LOCKS: usize = 40_000;

/// Maximum length of a key value that is stored verbatim in a row lock, in bytes. A longer value is
/// replaced by its hash, so equal values still map to the same lock.
pub const MAX_LOCK_VALUE_BYTES: usize = 128;

/// Largest undo record of one branch, in bytes, and the most memory that its row images can take.
/// That is enough for some files, but not for archives. The record is sent as one SQL literal of up
/// to twice its size. Columns that an UPDATE does not change do not count.
pub const MAX_UNDO_BYTES: usize = 32 * 1024 * 1024;

/// Maximum number of columns of a table that branches change. PostgreSQL itself allows 1,600, and
/// decoders never allocate memory for more.
pub const MAX_COLUMNS: usize = 1_600;

/// Smallest undo record that is compressed, in bytes. For smaller ones, compression costs more than
/// it saves.
pub const COMPRESS_UNDO_FROM: usize = 4 * 1024;
