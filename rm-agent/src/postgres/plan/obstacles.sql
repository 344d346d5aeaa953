-- What keeps an undo from running without triggers on a table, and what to do about it.
-- The statements of one message share a transaction, whose end resets the setting.
SET LOCAL session_replication_role = replica;
WITH tree(id) AS (
  SELECT $1::oid UNION SELECT unnest(ARRAY(SELECT relid::oid FROM pg_catalog.pg_partition_tree($1)))
), keys AS (
  SELECT k.*, CASE WHEN k.conrelid IN (TABLE tree) THEN k.confrelid ELSE k.conrelid END AS other
  FROM pg_catalog.pg_constraint k
  WHERE k.contype = 'f' AND k.conparentid = 0
    AND (k.conrelid IN (TABLE tree) OR k.confrelid IN (TABLE tree))
)
SELECT format('the trigger %I of %s fires even when triggers are disabled', t.tgname, t.tgrelid::regclass),
       format('run `ALTER TABLE %s ENABLE TRIGGER %I`', t.tgrelid::regclass, t.tgname)
FROM pg_catalog.pg_trigger t
WHERE t.tgrelid IN (TABLE tree) AND t.tgenabled IN ('A', 'R') AND NOT t.tgisinternal
  AND t.tgfoid <> 'pg_catalog.suppress_redundant_updates_trigger'::regproc
UNION ALL
SELECT format('it would have to check the foreign key %I itself, and the role %s cannot read and '
              'lock all rows of %s', k.conname, current_user, k.other::regclass),
       format('grant SELECT and UPDATE on %s to that role, without row-level security', k.other::regclass)
FROM keys k
WHERE row_security_active(k.other) OR NOT has_table_privilege(k.other, 'SELECT')
   OR k.other = k.confrelid AND NOT has_any_column_privilege(k.other, 'UPDATE')
UNION ALL
SELECT format('it cannot check the foreign key %I itself, which has a PERIOD, or references a '
              'generated column, or belongs to one partition', k.conname),
       'change the foreign key'
FROM keys k
WHERE (to_jsonb(k) ->> 'conperiod')::boolean OR $1 NOT IN (k.conrelid, k.confrelid)
   OR k.confrelid = $1 AND EXISTS (
        SELECT FROM pg_catalog.pg_attribute a
        WHERE a.attrelid = k.confrelid AND a.attnum = ANY (k.confkey) AND a.attgenerated <> '')
UNION ALL
SELECT format('it cannot check the deferrable exclusion constraint %I itself', k.conname),
       'make the constraint NOT DEFERRABLE'
FROM pg_catalog.pg_constraint k JOIN pg_catalog.pg_index i ON i.indexrelid = k.conindid
WHERE k.conrelid IN (TABLE tree) AND k.contype <> 'f' AND k.condeferrable AND i.indisexclusion
LIMIT 1
