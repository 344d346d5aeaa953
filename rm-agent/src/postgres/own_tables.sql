-- The tables that `accede schema create` made. A name proves nothing, so each must also have some of
-- its columns, and accede_meta beside it. These columns survive the schema dumps of ORMs.
SELECT c.oid AS id, c.relname AS name, c.relname IN ('accede_inbox', 'accede_answer') AS is_undone
FROM pg_catalog.pg_class c
JOIN (VALUES
  ('undo_log', '{xid bigint, rollback_info bytea}'::text[]),
  ('accede_meta', '{database_id uuid, cluster_id uuid}'),
  ('accede_fence', '{xid bigint, branch_id integer}'),
  ('accede_outbox', '{message_id uuid, xid bigint, body bytea}'),
  ('accede_relay', '{only_row boolean, owner uuid}'),
  ('accede_inbox', '{message_id uuid}'),
  ('accede_unsettled', '{messages bytea}'),
  ('accede_reader', '{owner uuid}'),
  ('accede_parked', '{key_id uuid, delivery bytea}'),
  ('accede_dropped', '{dropped_by text}'),
  ('accede_answer', '{message_id uuid, answer bytea}'),
  ('accede_lease', '{token bigint, owner uuid}'),
  ('accede_sequence', '{taken bigint}'),
  ('accede_position', '{offsets text}'),
  ('accede_checkpoint', '{taken_by bigint, next_id bigint}')
) own (name, columns) ON c.relname = own.name::name
WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't'
  AND own.columns <@ ARRAY(SELECT a.attname || ' ' || pg_catalog.format_type(a.atttypid, NULL)
                           FROM pg_catalog.pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0)
  AND EXISTS (SELECT FROM pg_catalog.pg_class m JOIN pg_catalog.pg_attribute a ON a.attrelid = m.oid
              WHERE m.relname = 'accede_meta' AND m.relnamespace = c.relnamespace
                AND a.attname = 'database_id')
UNION ALL
-- The coordinator's log, which may share the database.
SELECT c.oid, c.relname, false FROM pg_catalog.pg_class c
WHERE c.relkind = 'r' AND c.relname IN ('accede_log', 'accede_log_snapshot', 'accede_log_instance')
  AND EXISTS (SELECT FROM pg_catalog.pg_class l JOIN pg_catalog.pg_attribute a ON a.attrelid = l.oid
              WHERE l.relname = 'accede_log' AND l.relnamespace = c.relnamespace AND a.attname = 'chain')
