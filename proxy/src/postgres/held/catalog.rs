//! Reads what the database's functions and constraints do, and who holds its locks, on one session.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::Xid;
use accede_proxy_wire::{
    ErrorResponse, Rows,
    postgres::held::{
        Advisory, Catalog, Effects, Ended, Options, Server, Undecided, undecided_query,
    },
};
use accede_rm_agent::proxied::Functions;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    link::{self, Link},
    pool::Pool,
};
use crate::{
    clock,
    limits::{CATALOG_MAX_AGE, CONNECT_TIMEOUT},
    sqlstate::server_lost,
    upstream::Upstream,
};

/// Prepares a query whose result changes when a function, constraint, view or policy is created, or
/// when the function for waiting reads is withdrawn. The lock timeout is for `pg_get_functiondef`,
/// which locks the tables in a function's parsed body.
const PREPARE_NEWEST: &str = "SET client_encoding = UTF8; SET lock_timeout = 50; SET jit = off;
    SET plan_cache_mode = force_generic_plan;
    PREPARE newest AS
    SELECT (SELECT max(oid) FROM pg_catalog.pg_proc), (SELECT max(oid) FROM pg_catalog.pg_constraint),
           (SELECT max(oid) FROM pg_catalog.pg_rewrite), (SELECT max(oid) FROM pg_catalog.pg_policy),
           has_function_privilege('public', to_regproc('accede_await_writers')::oid, 'EXECUTE')";

/// Returns:
/// 1. whether a constraint is deferrable but begins as immediate;
/// 2. whether any is deferrable, apart from the outbox's trigger, which every database has;
/// 3. whether a default, a check or a policy takes an advisory lock for the session, with one of the
///    built-in functions whose oids are 2880 to 2889;
/// 4. the schema of the function for waiting reads, if every role may call it. It runs with the
///    client's rights, so it must belong to the owner of Accede's tables;
/// 5. numbers that change with any function, view or policy.
const SUMMARY: &str = "
    SELECT count(*) FILTER (WHERE NOT condeferred) > 0, count(*) > 0,
           EXISTS (SELECT FROM (SELECT adbin::text FROM pg_catalog.pg_attrdef
                     UNION ALL SELECT conbin::text FROM pg_catalog.pg_constraint
                     UNION ALL SELECT concat(polqual, polwithcheck) FROM pg_catalog.pg_policy) parsed(tree)
                   WHERE tree LIKE '%:funcid 288_ %'),
           (SELECT p.pronamespace::regnamespace FROM pg_catalog.pg_proc p
            JOIN pg_catalog.pg_class c ON (c.relnamespace, c.relowner) = (p.pronamespace, p.proowner)
            WHERE p.proname = 'accede_await_writers' AND c.oid = to_regclass('accede_fence')
              AND oidvectortypes(p.proargtypes) = 'text, text[], bigint, boolean'
              AND has_schema_privilege('public', p.pronamespace, 'USAGE')
              AND has_function_privilege('public', p.oid, 'EXECUTE')),
           (SELECT sum(xmin::text::int8) FROM pg_catalog.pg_proc WHERE oid >= 16384),
           (SELECT sum(xmin::text::int8) FROM pg_catalog.pg_rewrite WHERE oid >= 16384),
           (SELECT sum(xmin::text::int8) FROM pg_catalog.pg_policy)
    FROM pg_catalog.pg_constraint WHERE condeferrable AND conname <> 'accede_outbox_order'";

/// The name, kind and body of each function. Of a parsed body, the names that it calls are enough,
/// unless it calls `set_config` and `$1` is true. The advisory locks of views and rules count as
/// those of a function without a name.
const FUNCTIONS: &str = r"
    SELECT proname, prorettype = 'trigger'::regtype, CASE
             WHEN $1 AND calls ~ '\mset_config\M' THEN pg_catalog.pg_get_functiondef(p.oid)
             ELSE concat(prosrc, calls) END
    FROM pg_catalog.pg_proc p, LATERAL (
      SELECT string_agg(quote_ident(called.proname) || '()', ' ') AS calls
      FROM regexp_matches(CASE WHEN p.prosrc = '' THEN to_jsonb(p) ->> 'prosqlbody' END, ':funcid (\d+)', 'g') id
      JOIN pg_catalog.pg_proc called ON called.oid = id[1]::oid) parsed
    WHERE p.oid >= 16384 AND prolang NOT IN (12, 13) AND proname <> 'accede_await_writers'
      AND pronamespace IS DISTINCT FROM pg_catalog.to_regnamespace('accede_capture')
    UNION ALL
    SELECT '', false, proname || '()' FROM pg_catalog.pg_proc WHERE proname ~ '^pg_(try_)?advisory_' AND oid IN (
      SELECT id[1]::oid FROM pg_catalog.pg_rewrite r, regexp_matches(ev_action::text, ':funcid (\d+)', 'g') id
      WHERE r.oid >= 16384)";

/// A condition that some open or prepared transaction has written in this database. Unlike
/// `pg_locks`, its cost does not depend on the server's locks. A transaction enters the second view
/// before it leaves the first.
const HAS_WRITERS: &str = "
    EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE datname = current_database() AND backend_xid IS NOT NULL)
    OR EXISTS (SELECT FROM pg_catalog.pg_prepared_xacts WHERE database = current_database())";

/// The volatile functions, except those without effects, the views that call one, and the relations
/// that give no evidence. Some views of `information_schema` have names that tables often have too.
const VOLATILE: &str = r"
    WITH RECURSIVE functions AS (
      SELECT oid, proname FROM pg_catalog.pg_proc
      WHERE provolatile = 'v' AND (oid >= 16384 OR proname <> 'clock_timestamp')
    ), views AS (
      SELECT ev_class FROM pg_catalog.pg_rewrite r, regexp_matches(ev_action::text, ':funcid (\d+)', 'g') id
      WHERE r.oid >= 16384 AND ev_type = '1' AND id[1]::oid IN (SELECT oid FROM functions)
      UNION
      SELECT r.ev_class FROM views JOIN pg_catalog.pg_depend d ON d.refobjid = views.ev_class
      JOIN pg_catalog.pg_rewrite r ON r.oid = d.objid AND r.ev_type = '1')
    SELECT 'function', proname FROM functions
    UNION SELECT 'view', relname FROM views JOIN pg_catalog.pg_class ON oid = ev_class
    UNION SELECT 'no evidence', relname FROM pg_catalog.pg_class WHERE relkind IN ('v', 'f')
      AND (oid >= 16384 OR relname NOT IN (SELECT relname FROM pg_catalog.pg_class WHERE relkind IN ('r', 'p')))
    UNION SELECT 'no evidence', relname FROM pg_catalog.pg_policy JOIN pg_catalog.pg_class c ON c.oid = polrelid
      WHERE polqual::text LIKE '%:relid %' OR EXISTS (
        SELECT FROM regexp_matches(polqual::text, ':funcid (\d+)', 'g') id WHERE id[1]::oid IN (SELECT oid FROM functions))";

pub(super) struct Catalogs {
    /// Present if reads wait.
    undecided_query: Option<String>,
    undecided: Mutex<Arc<Undecided>>,
    /// What had ended at the last refresh, and when that began.
    ended: Mutex<Option<(Arc<Ended>, Instant)>>,
    current: Mutex<Arc<Catalog>>,
    reader: tokio::sync::Mutex<Option<Reader>>,
}

struct Reader {
    server: Server<Link>,
    newest: Rows,
    summary: Rows,
    read: Instant,
    /// When the last check was sent.
    checked: Instant,
    /// When the last check for undecided writers was sent.
    writers_checked: Option<Instant>,
    /// Only this session's answers add up: after a failover, the same ids may be assigned again.
    ended: Arc<Ended>,
}

/// What a refresh must find out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Catalog,
    /// Also the undecided writers, which costs more the more locks the server has.
    Writers,
}

impl Catalogs {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            undecided_query: options.reads_wait.then(|| undecided_query(options)),
            undecided: Mutex::default(),
            ended: Mutex::default(),
            current: Mutex::default(),
            reader: tokio::sync::Mutex::default(),
        }
    }

    /// The undecided writers at the last refresh.
    pub(super) fn undecided(&self) -> Arc<Undecided> {
        Arc::clone(&self.undecided.lock())
    }

    /// How long a session has been waiting for a lock, if it is known to be.
    pub(super) async fn lock_wait_of(
        &self,
        backend: i64,
        pool: &Pool,
        upstream: &Upstream,
    ) -> Option<Duration> {
        let sql = format!(
            "SELECT ceil(extract(epoch FROM clock_timestamp() - waitstart) * 1000) \
             FROM pg_catalog.pg_locks WHERE pid = {backend} AND NOT granted"
        );
        self.refresh(pool, upstream).await.ok()?;
        let mut slot = self.reader.lock().await;
        let mut reader = slot.take()?;
        let rows = timeout(CONNECT_TIMEOUT, link::ask(&mut reader.server, &sql))
            .await
            .ok()?
            .ok()?;
        *slot = Some(reader);
        rows.concat()
            .first()?
            .parse()
            .ok()
            .map(Duration::from_millis)
    }

    pub(super) fn current(&self) -> Arc<Catalog> {
        Arc::clone(&self.current.lock())
    }

    /// Closes the session on which the catalog is read. The next refresh opens another.
    pub(super) async fn close(&self) {
        *self.reader.lock().await = None;
    }

    /// Makes sure that the catalog has every function and constraint that was created before this
    /// call. Concurrent calls share one query.
    pub(super) async fn refresh(
        &self,
        pool: &Pool,
        upstream: &Upstream,
    ) -> Result<(), ErrorResponse> {
        self.refresh_since(clock::now(), Wanted::Catalog, pool, upstream)
            .await
    }

    /// Also refreshes the undecided writers, unless that was done after the moment `since`.
    pub(super) async fn refresh_undecided(
        &self,
        since: Instant,
        pool: &Pool,
        upstream: &Upstream,
    ) -> Result<(), ErrorResponse> {
        self.refresh_since(since, Wanted::Writers, pool, upstream)
            .await
    }

    /// What had ended at some moment after `since`, and not long ago.
    pub(super) async fn ended(
        &self,
        since: Instant,
        pool: &Pool,
        upstream: &Upstream,
    ) -> Option<Arc<Ended>> {
        let since = since.max(clock::now().checked_sub(CATALOG_MAX_AGE)?);
        let recent = || self.ended.lock().clone().filter(|(_, at)| *at > since);
        if recent().is_none() {
            let refresh = self.refresh_since(since, Wanted::Catalog, pool, upstream);
            Box::pin(refresh).await.ok()?;
        }
        recent().map(|(ended, _)| ended)
    }

    /// Like [`refresh`](Self::refresh), but any check after the moment `asked` is enough.
    async fn refresh_since(
        &self,
        asked: Instant,
        wanted: Wanted,
        pool: &Pool,
        upstream: &Upstream,
    ) -> Result<(), ErrorResponse> {
        let refresh = async {
            let mut slot = self.reader.lock().await;
            let checked = slot.as_ref().and_then(|reader| match wanted {
                Wanted::Catalog => Some(reader.checked),
                Wanted::Writers => reader.writers_checked,
            });
            if checked > Some(asked) {
                return Ok(());
            }
            // The reader leaves its slot while it is used, so that an interrupted query drops it.
            if let Some(mut reader) = slot.take()
                && !pool.retirement.includes(reader.checked)
                && link::responds(&mut reader.server, reader.checked).await
                && self.check(&mut reader, wanted).await.is_ok()
            {
                *slot = Some(reader);
                return Ok(());
            }
            let mut server = pool.open(upstream).await?;
            link::ask(&mut server, PREPARE_NEWEST).await?;
            if let Some(query) = &self.undecided_query {
                let prepare = format!(
                    "PREPARE undecided AS {query}; PREPARE undecided_if_any AS {query} WHERE {HAS_WRITERS}; {}",
                    Ended::prepare()
                );
                link::ask(&mut server, &prepare).await?;
            }
            let mut reader = Reader {
                server,
                newest: Rows::new(),
                summary: Rows::new(),
                read: asked,
                checked: asked,
                writers_checked: None,
                ended: Arc::default(),
            };
            self.check(&mut reader, wanted).await?;
            *slot = Some(reader);
            Ok(())
        };
        timeout(CONNECT_TIMEOUT, refresh)
            .await
            .map_err(|_| server_lost())?
    }

    /// Asks for the newest objects, and in the same round trip for what waiting reads need.
    async fn ask_newest(
        &self,
        reader: &mut Reader,
        wanted: Wanted,
        now: Instant,
    ) -> Result<Rows, ErrorResponse> {
        if self.undecided_query.is_none() {
            return link::ask(&mut reader.server, "EXECUTE newest").await;
        }
        let writers = match wanted {
            Wanted::Catalog => "",
            Wanted::Writers if self.undecided().is_empty() => "EXECUTE undecided_if_any",
            // There are probably writers again, so asking for them first would only add work.
            Wanted::Writers => "EXECUTE undecided",
        };
        let questions = format!("EXECUTE newest; {}; {writers}", reader.ended.question());
        let mut rows = link::ask(&mut reader.server, &questions).await?;
        let ended = rows.get(1).and_then(|row| reader.ended.updated(row));
        reader.ended = Arc::new(ended.unwrap_or_default());
        *self.ended.lock() = Some((Arc::clone(&reader.ended), now));
        if wanted == Wanted::Writers {
            let mut undecided = Undecided::new();
            for [table, xid] in rows.iter().skip(2).filter_map(|row| row.first_chunk()) {
                undecided
                    .entry(table.clone())
                    .or_default()
                    .extend(xid.parse::<Xid>());
            }
            *self.undecided.lock() = Arc::new(undecided);
            reader.writers_checked = Some(now);
        }
        rows.truncate(1);
        Ok(rows)
    }

    async fn check(&self, reader: &mut Reader, wanted: Wanted) -> Result<(), ErrorResponse> {
        let now = clock::now();
        let newest = self.ask_newest(reader, wanted, now).await?;
        if newest != reader.newest || now - reader.read > CATALOG_MAX_AGE {
            let summary = link::ask(&mut reader.server, SUMMARY).await?;
            if summary != reader.summary {
                let read = |is_whole: bool| FUNCTIONS.replace("$1", &is_whole.to_string());
                let whole = link::ask(&mut reader.server, &read(true)).await;
                // After a lock timeout, the next check tries again.
                reader.summary = if whole.is_ok() {
                    summary.clone()
                } else {
                    Rows::new()
                };
                let functions = match whole {
                    Ok(functions) => functions,
                    Err(_) => link::ask(&mut reader.server, &read(false)).await?,
                };
                let mut catalog = from_functions(&functions);
                if let [has_immediate, has_deferrable, has_locks, wait_schema, ..] =
                    &summary.concat()[..]
                {
                    // The name is sent in each client's own encoding.
                    let is_usable = !wait_schema.is_empty() && wait_schema.is_ascii();
                    catalog.wait_schema = is_usable.then(|| wait_schema.clone());
                    catalog.has_immediate_constraints = has_immediate == "t";
                    catalog.has_deferrable_constraints |= has_deferrable == "t";
                    if has_locks == "t" {
                        catalog.all.takes = Some(Advisory::LockSession);
                    }
                }
                if self.undecided_query.is_some() {
                    add_volatile(
                        &mut catalog,
                        &link::ask(&mut reader.server, VOLATILE).await?,
                    );
                }
                *self.current.lock() = Arc::new(catalog);
            }
            (reader.newest, reader.read) = (newest, now);
        }
        reader.checked = now;
        Ok(())
    }
}

fn add_volatile(catalog: &mut Catalog, rows: &Rows) {
    for [kind, name] in rows.iter().filter_map(|row| row.first_chunk()) {
        match kind.as_str() {
            "view" => catalog.volatile_views.push(name.clone()),
            "function" => drop(catalog.volatile_functions.insert(name.clone())),
            _ => drop(catalog.without_evidence.insert(name.clone())),
        }
    }
}

fn from_functions(rows: &Rows) -> Catalog {
    let rows = || rows.iter().filter_map(|row| row.first_chunk());
    let (mut functions, mut catalog) = (Functions::default(), Catalog::default());
    for [name, _, body] in rows() {
        functions.add(name, body);
        catalog.has_deferrable_constraints |= !name.starts_with("accede_outbox_")
            && body.to_ascii_lowercase().contains("accede_outbox");
    }
    for [name, is_trigger, _] in rows() {
        let effects = functions.effects([name]);
        catalog.all.add(&effects);
        if is_trigger == "t" {
            catalog.triggers.add(&effects);
        }
        if effects != Effects::default() {
            catalog.functions.insert(name.clone(), effects);
        }
    }
    catalog
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effects_pass_to_indirect_callers_and_triggers_even_in_a_cycle() {
        let rows = [
            [
                "inner",
                "f",
                "BEGIN NOTIFY jobs; PERFORM outer(), set_config('a.b', x, is_local); END",
            ],
            [
                "outer",
                "f",
                "SELECT s.inner(), set_config('a.c', '', false)",
            ],
            ["audit", "t", "BEGIN PERFORM outer(); END"],
            ["other", "f", "SELECT n FROM t"],
        ];
        let catalog = from_functions(&rows.map(|row| row.map(String::from).to_vec()).to_vec());
        assert!(catalog.triggers.notifies && !catalog.functions.contains_key("other"));
        assert_eq!(catalog.functions["inner"], catalog.triggers);
        assert_eq!(Vec::from_iter(catalog.triggers.local_settings), ["a.b"]);
        assert_eq!(Vec::from_iter(catalog.triggers.session_settings), ["a.c"]);
    }
}
