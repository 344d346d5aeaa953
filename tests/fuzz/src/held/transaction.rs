//! What PostgreSQL does with a session's settings and rows. The model server keeps them in this
//! way, and so does each client, to know what it should see.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
struct State {
    session_settings: BTreeMap<String, String>,
    local_settings: BTreeMap<String, String>,
    rows: Vec<usize>,
}

#[derive(Debug, Default)]
pub(super) struct Transaction {
    state: State,
    before: State,
    savepoints: Vec<(String, State)>,
}

impl Transaction {
    pub(super) fn setting(&self, name: &str) -> &str {
        let State {
            session_settings,
            local_settings,
            ..
        } = &self.state;
        local_settings
            .get(name)
            .or(session_settings.get(name))
            .map_or("", String::as_str)
    }

    pub(super) fn set(&mut self, name: &str, value: &str, is_local: bool) {
        self.state.local_settings.remove(name);
        let settings = if is_local {
            &mut self.state.local_settings
        } else {
            &mut self.state.session_settings
        };
        settings.insert(name.to_owned(), value.to_owned());
    }

    /// The rows that it has written.
    pub(super) fn rows(&self) -> &[usize] {
        &self.state.rows
    }

    /// Whether it has written since the held session's savepoint, or at all if it has none.
    pub(super) fn has_local_writes(&self) -> bool {
        let held = self
            .savepoints
            .first()
            .filter(|(name, _)| name.contains("local transaction"));
        self.rows().len() > held.map_or(0, |(_, state)| state.rows.len())
    }

    /// Runs a statement that does not end the transaction. Returns `None` if it fails.
    pub(super) fn run(&mut self, sql: &str) -> Option<()> {
        let position = |name: &str| self.savepoints.iter().rposition(|(own, _)| own == name);
        match sql.split_once(' ').unwrap_or((sql, "")) {
            ("fail", _) => return None,
            ("write", row) => self.state.rows.push(row.parse().ok()?),
            ("SAVEPOINT", name) => self.savepoints.push((name.to_owned(), self.state.clone())),
            ("RELEASE", name) => self.savepoints.truncate(position(name)?),
            ("ROLLBACK", name) => {
                self.savepoints
                    .truncate(position(name.strip_prefix("TO ")?)? + 1);
                self.state = self.savepoints.last()?.1.clone();
            }
            ("RESET", "ALL") => self.set("tenant", "", false),
            ("RESET", "ROLE") => self.set("role", "", false),
            (verb @ ("set" | "set-local"), change) => {
                let (name, value) = change.split_once(' ')?;
                self.set(name, value, verb == "set-local");
            }
            _ => {}
        }
        Some(())
    }

    /// Ends the transaction, and returns the rows that it commits.
    pub(super) fn end(&mut self, commits: bool) -> Vec<usize> {
        if !commits {
            self.state = self.before.clone();
        }
        self.savepoints.clear();
        self.state.local_settings.clear();
        let rows = std::mem::take(&mut self.state.rows);
        self.before = self.state.clone();
        rows
    }
}
