//! The transaction modes in which the shop can run.

use crate::database::DatabaseKind;

/// How the services take part in an order's transaction. Each service implements the modes in its
/// `store/` directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShopMode {
    /// Plain SQL, undone from row images.
    At,
    /// Plain SQL, prepared by the database.
    Xa,
    /// Stock and money are reserved first, then deducted or released.
    Tcc,
    /// Each service commits its step immediately, and compensates it if the order fails.
    Saga,
    /// Stock and money are reserved. After the decision, the services can finish without the
    /// coordinator.
    ThreePhase,
    /// Each order combines AT, XA, TCC, 3PC and a saga, using the mode that suits each change.
    Mixed,
    /// The order is saved first, and messages then update the stock and the account.
    Message,
}

impl ShopMode {
    /// All modes, with the default first.
    pub const ALL: [Self; 7] = [
        Self::At,
        Self::Xa,
        Self::Tcc,
        Self::Saga,
        Self::ThreePhase,
        Self::Mixed,
        Self::Message,
    ];

    /// Looks up a mode by name.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.name() == name)
    }

    /// Checks that this kind of database supports the mode.
    ///
    /// # Errors
    /// A message that explains why it does not.
    pub fn check(self, kind: DatabaseKind) -> Result<(), String> {
        let why = match (self, kind) {
            (Self::Xa, DatabaseKind::Sqlite) => "SQLite cannot prepare a transaction",
            (Self::ThreePhase, DatabaseKind::Sqlite) => {
                "its file belongs to one process, so no other instance can take over when \
                 that process is down"
            }
            (Self::Mixed, DatabaseKind::Sqlite) => {
                "orders are saved with XA, and SQLite cannot prepare a transaction"
            }
            _ => return Ok(()),
        };
        let (mode, kind) = (self.name(), kind.name());
        Err(format!("mode {mode} is not supported on {kind}: {why}"))
    }

    /// The name used in command-line options and results.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::At => "at",
            Self::Xa => "xa",
            Self::Tcc => "tcc",
            Self::Saga => "saga",
            Self::ThreePhase => "3pc",
            Self::Mixed => "mixed",
            Self::Message => "message",
        }
    }
}

/// Parses the `--mode` option of a service.
///
/// # Errors
/// A message that lists the valid modes.
pub fn parse(name: &str) -> Result<ShopMode, String> {
    ShopMode::of(name).ok_or_else(|| {
        let all = ShopMode::ALL.map(ShopMode::name).join(", ");
        format!("unknown mode {name:?}; expected one of {all}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_names_parse_and_unknown_name_lists_valid_ones() {
        for mode in ShopMode::ALL {
            assert_eq!(parse(mode.name()), Ok(mode));
        }
        let error = parse("2pc").unwrap_err();
        assert!(
            error.contains("\"2pc\"") && error.contains("saga, 3pc, mixed"),
            "{error}"
        );
    }

    #[test]
    fn only_sqlite_refuses_xa_3pc_and_mixed_modes() {
        let refused = |mode: &ShopMode| mode.check(DatabaseKind::Sqlite).is_err();
        let refused: Vec<ShopMode> = ShopMode::ALL.into_iter().filter(refused).collect();
        let expected = [ShopMode::Xa, ShopMode::ThreePhase, ShopMode::Mixed];
        assert_eq!(refused, expected);
        for kind in [
            DatabaseKind::Postgres,
            DatabaseKind::MariaDb,
            DatabaseKind::MySql,
        ] {
            assert!(ShopMode::ALL.iter().all(|mode| mode.check(kind).is_ok()));
        }
    }
}
