//! Checks whether the functions that a statement calls may write, so that the statement needs the
//! capture or is refused.

use std::sync::Arc;

use super::{INSTALL_CAPTURE, Planner, Planning, catalog_error};
use crate::{
    at::{
        postgres::{
            functions::irreversible,
            skim::{Words, has_word},
        },
        statement::{TableName, Uses},
    },
    clock,
    error::Error,
    postgres::catalog::{self, Writes},
};

/// The advice for code that notifies. It does not offer to allow that code, because a worker that it
/// wakes would change undecided rows. Nor can PostgreSQL prepare a transaction that has notified.
pub(super) const AFTER_DECISION: &str = "do this after the global transaction; to enqueue a job, \
    publish a message and enqueue it in the subscriber, because a job library's worker does not wait \
    for the decision; for other notifications, see \"Allowing a trigger or function\" in \
    docs/reference/sql-postgresql.md";

pub(super) fn notifies(used: &str) -> bool {
    matches!(used, "NOTIFY" | "pg_notify")
}

impl Planner {
    /// The refusal of a statement that a proxy's client runs under an XID, if one of its functions has
    /// an effect that no undo reverses.
    pub(in crate::postgres) fn refuse_lasting_effects(
        &self,
        effects: &[(String, &str)],
    ) -> Result<(), Error> {
        let allowed = &self.shared.allowed.functions;
        let Some((name, used)) = effects.iter().find(|(name, _)| !allowed.contains(name)) else {
            return Ok(());
        };
        let (condition, otherwise) = if notifies(used) {
            ("no listener acts on the transaction's rows", AFTER_DECISION)
        } else {
            (
                "its effects may outlive a rollback",
                "call it outside the global transaction",
            )
        };
        Err(Error::Statement {
            part: format!(
                "it calls the function {name}, which uses {used}, and that cannot be undone"
            ),
            advice: format!(
                "if {condition}, pass `--allow-function {name}`; otherwise {otherwise}"
            ),
        })
    }
}

impl Planning<'_> {
    /// Checks the functions in the statement's text, and those that its views call.
    pub(super) async fn check_functions(&mut self, uses: &Uses) -> Result<(), Error> {
        let attributes = uses.attributes.iter().map(|name| format!(".{name}"));
        let called = uses.functions.iter().cloned().chain(attributes);
        let refuse = |part, advice| Error::Statement { part, advice };
        self.check_calls(called.collect(), "it calls", &refuse)
            .await?;
        for table in &uses.tables {
            let functions_of_views = self.view_functions(table).await?.to_vec();
            let caller = format!("it uses the view {}, which calls", table.name);
            self.check_calls(functions_of_views, &caller, &refuse)
                .await?;
        }
        Ok(())
    }

    /// Checks whether the functions in `names` may write. `refuse` builds the error from a reason,
    /// which begins with `caller`, and from advice.
    pub(super) async fn check_calls(
        &mut self,
        mut names: Vec<String>,
        caller: &str,
        refuse: &(dyn Fn(String, String) -> Error + Sync),
    ) -> Result<(), Error> {
        let allowed = &self.planner.shared.allowed.functions;
        names.retain(|name| !allowed.contains(name.trim_start_matches('.')));
        for (name, writes) in names.iter().zip(self.writes(&names).await?) {
            let name = name.trim_start_matches('.');
            let allow = format!(
                "if its effects may outlive a rollback, allow it with \
                 `AtPool::builder(url).allow_function({name:?})`"
            );
            let part = |what: &str| format!("{caller} the function {name}, which {what}");
            match writes {
                Writes::Nothing => {}
                Writes::Rows => {
                    let refusal = refuse(part("may write"), format!("{INSTALL_CAPTURE}; {allow}"));
                    self.needs_capture.get_or_insert(refusal);
                }
                Writes::Undeclared => self.undeclared = Some(name.to_owned()),
                Writes::Unknown => {
                    let advice = format!("{}; {allow}", irreversible(name).advice);
                    return Err(refuse(part("is VOLATILE and has unknown effects"), advice));
                }
                Writes::Irreversibly(used) => {
                    let part = part(&format!("uses {used}, and that cannot be undone"));
                    return Err(if notifies(&used) {
                        refuse(part, AFTER_DECISION.to_owned())
                    } else {
                        refuse(part, format!("use XA mode; {allow}"))
                    });
                }
            }
        }
        Ok(())
    }

    /// Whether a text writes and locks no rows, whatever else it does. Native functions, such as
    /// `pg_notify` and `pg_advisory_lock`, are taken to write none.
    pub(super) async fn spares_rows(&mut self, sql: &str) -> Result<bool, Error> {
        let Some(words) = Words::of(sql) else {
            return Ok(false);
        };
        if words.may_write() || has_word(sql, &["into", "share"]) {
            return Ok(false);
        }
        let effects = self
            .writes(&Vec::from_iter(catalog::used_by(&words)))
            .await?;
        let is_harmless = |writes: &Writes| matches!(writes, Writes::Nothing | Writes::Unknown);
        Ok(effects.iter().all(is_harmless))
    }

    /// The effects of each of these functions, from the cache if possible.
    pub(super) async fn writes(&mut self, names: &[String]) -> Result<Vec<Writes>, Error> {
        let shared = &self.planner.shared;
        let known = names.iter().map(|name| Some(shared.functions.get(name)?.0));
        if let Some(known) = known.collect() {
            return Ok(known);
        }
        self.read_writes(names).await
    }

    /// The effects of each of these functions, from the catalog.
    pub(super) async fn read_writes(&mut self, names: &[String]) -> Result<Vec<Writes>, Error> {
        let (shared, read) = (&self.planner.shared, clock::now());
        let found = catalog::write_effects(self.connection, names, &shared.allowed.functions);
        let found = found.await.map_err(catalog_error)?;
        for (name, writes) in names.iter().zip(&found) {
            shared.functions.insert(name.clone(), writes.clone(), read);
        }
        Ok(found)
    }

    async fn view_functions(&mut self, table: &TableName) -> Result<Arc<[String]>, Error> {
        let cache = &self.planner.functions_of_views;
        if let Some((functions, _)) = cache.get(table) {
            return Ok(functions);
        }
        let read = clock::now();
        let functions = catalog::view_functions(self.connection, table).await;
        let functions: Arc<[String]> = functions.map_err(catalog_error)?.into();
        cache.insert(table.clone(), Arc::clone(&functions), read);
        Ok(functions)
    }
}
