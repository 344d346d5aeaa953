-- The privileges on Accede's tables that give a role more than it has on the service's tables. The
-- placeholder stands for the query that lists Accede's tables. A row has the role, the statements that
-- take the excess away, and the one that gives it back to a role which runs an agent.
WITH log AS (SELECT * FROM pg_class WHERE oid = to_regclass('undo_log')),
accedes AS ($own_tables),
tables AS (
  SELECT c.* FROM log, accedes JOIN pg_class c ON c.oid = accedes.id
  WHERE c.relnamespace = log.relnamespace AND c.relname NOT LIKE 'accede\_log%'),
own AS (
  SELECT c.oid, c.relname, c.relkind, c.relacl, format('%s.%I', c.relnamespace::regnamespace, c.relname) AS name,
    -- These hold the service's rows and messages.
    c.relname IN ('undo_log', 'accede_outbox', 'accede_unsettled', 'accede_parked') AS is_sensitive
  FROM pg_class c
  WHERE c.oid IN (SELECT oid FROM tables) OR c.relkind = 'S' AND c.oid IN (
    SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND refobjid IN (SELECT oid FROM tables))),
roles AS (
  SELECT r.oid, quote_ident(rolname) AS name, rolname::text AS login, rolcanlogin, rolbypassrls, rolcreaterole
  FROM log, pg_roles r
  WHERE NOT rolsuper AND NOT pg_has_role(r.oid, log.relowner, 'MEMBER')
  UNION ALL SELECT 0, 'PUBLIC', 'PUBLIC', true, false, false),
granted AS (
  SELECT DISTINCT own.*, a.grantee, a.privilege_type AS privilege
  FROM own, LATERAL (SELECT relacl UNION ALL SELECT attacl FROM pg_attribute WHERE attrelid = own.oid) lists (acl),
    aclexplode(acl) a
  -- The current user is the service's, but it still counts among the users of its groups.
  WHERE a.grantee IN (SELECT oid FROM roles WHERE login <> current_user)
    AND NOT (a.grantee = 0 AND a.privilege_type = 'SELECT' AND own.relname = 'accede_checkpoint')),
-- Each grantee, with itself and with the logins that inherit its privileges.
holders AS (
  SELECT grantee, r.* FROM (SELECT DISTINCT grantee FROM granted) g, roles r
  WHERE r.oid = grantee OR r.oid <> 0 AND r.rolcanlogin AND (grantee = 0 OR pg_has_role(r.oid, grantee, 'USAGE'))),
-- A service logs in. Nobody does as Supabase's anon, which only administrators inherit.
used AS (
  SELECT oid FROM holders WHERE rolcanlogin
  UNION SELECT grantee FROM holders WHERE rolcanlogin AND NOT rolbypassrls AND NOT rolcreaterole),
-- The tables whose rows can end up in undo records.
service AS (
  SELECT c.oid, c.relowner, c.relrowsecurity, c.relforcerowsecurity FROM log, pg_class c
  WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't' AND c.oid >= 16384
    AND c.relnamespace::regnamespace::text <> 'accede_capture' AND c.oid NOT IN (SELECT id FROM accedes)
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')
    AND (c.relnamespace = log.relnamespace OR c.relowner = log.relowner OR EXISTS (
      SELECT FROM used WHERE has_table_privilege(used.oid, log.oid, 'INSERT')
        AND has_table_privilege(used.oid, c.oid, 'INSERT, UPDATE, DELETE')))),
readers_of_all AS (
  SELECT r.oid, r.name, r.login, NOT EXISTS (
    SELECT FROM service t, LATERAL (
      SELECT bool_or(polpermissive AND pg_get_expr(polqual, polrelid) = 'true') AND bool_and(polpermissive) AS shows_all
      FROM pg_policy WHERE polrelid = t.oid AND polcmd IN ('r', '*') AND EXISTS (
        SELECT FROM unnest(polroles) subject WHERE subject = 0 OR r.oid <> 0 AND pg_has_role(r.oid, subject, 'USAGE'))) policies
    WHERE NOT has_table_privilege(r.oid, t.oid, 'SELECT')
      OR t.relrowsecurity AND NOT r.rolbypassrls AND shows_all IS NOT TRUE
        AND (t.relforcerowsecurity OR r.oid = 0 OR NOT pg_has_role(r.oid, t.relowner, 'USAGE'))) AS reads_all
  FROM roles r
  WHERE r.oid IN (SELECT oid FROM holders) OR r.oid IN (
    SELECT member FROM pg_auth_members WHERE roleid = 'pg_read_all_data'::regrole)),
abilities AS (
  SELECT r.*, r.oid IN (SELECT oid FROM used) AS is_used,
    NOT EXISTS (SELECT FROM service) OR EXISTS (
      SELECT FROM service t WHERE has_any_column_privilege(r.oid, t.oid, 'INSERT, UPDATE')
        OR has_table_privilege(r.oid, t.oid, 'DELETE')) AS writes
  FROM readers_of_all r),
-- Nobody needs a privilege on the checkpoint, so one there comes from default privileges or ON ALL TABLES.
blanket AS (
  SELECT grantee, privilege FROM granted
  WHERE grantee = 0 OR relname = 'accede_checkpoint' OR relname = 'accede_relay' AND grantee NOT IN (SELECT oid FROM used)),
sourced AS (
  SELECT g.*, EXISTS (
    SELECT FROM blanket b WHERE b.grantee = g.grantee AND (b.privilege = g.privilege OR g.relkind = 'S')) AS is_blanket
  FROM granted g),
judged AS (
  SELECT g.*, holder.oid AS holder, holder.name AS holder_name, holder.is_used AND holder.writes AS is_service,
    CASE
      -- Somebody has chosen this table. Agents and relays delete the rows that they read.
      WHEN privilege = 'SELECT' AND EXISTS (
        SELECT FROM sourced s WHERE (s.grantee, s.oid, s.privilege) = (g.grantee, g.oid, 'DELETE') AND NOT s.is_blanket) THEN true
      WHEN NOT is_blanket THEN privilege <> 'SELECT' OR NOT is_sensitive OR holder.reads_all
      WHEN NOT holder.is_used THEN false
      WHEN holder.reads_all THEN privilege = 'SELECT' OR holder.writes
      WHEN NOT holder.writes OR relname = 'accede_checkpoint' THEN false
      -- A service behind the proxy writes undo records and messages, but never reads them.
      ELSE privilege = 'INSERT' OR NOT is_sensitive AND privilege NOT IN ('TRUNCATE', 'TRIGGER')
    END AS is_allowed
  FROM sourced g JOIN holders h USING (grantee) JOIN abilities holder ON holder.oid = h.oid),
excess AS (SELECT * FROM judged WHERE holder = grantee AND NOT is_allowed),
-- What other roles may only read: the capture, and the function that renumbers messages with its owner's rights.
reserved (name, owner, acl) AS (
  SELECT oid::regclass::text, relowner, relacl FROM pg_class WHERE relnamespace = to_regnamespace('accede_capture')
  UNION ALL SELECT 'SCHEMA accede_capture', nspowner, nspacl FROM pg_namespace WHERE nspname = 'accede_capture'
  UNION ALL SELECT format('FUNCTION %s', p.oid::regprocedure), proowner, proacl FROM log, pg_proc p
  WHERE pronamespace = log.relnamespace AND proname = 'accede_outbox_order'),
-- A login may be entitled to what its group loses.
changes AS (
  SELECT grantee, 1 AS place, 'GRANT %s ON %s TO %s;' AS form, holder_name, name, privilege FROM judged
  WHERE is_allowed AND (grantee, oid, privilege) IN (SELECT grantee, oid, privilege FROM excess)
  UNION ALL SELECT grantee, 2, 'REVOKE %s ON %s FROM %s CASCADE;', holder_name, name, privilege FROM excess
  UNION ALL SELECT a.grantee, 2, 'REVOKE %s ON %s FROM %s CASCADE;', r.name, o.name, a.privilege_type
  FROM reserved o, aclexplode(o.acl) a JOIN roles r ON r.oid = a.grantee
  WHERE a.grantee <> o.owner AND r.login <> current_user AND a.privilege_type NOT IN ('SELECT', 'USAGE')),
statements AS (
  SELECT grantee, place, format(form, privileges, string_agg(name, ', ' ORDER BY name), holder_name) AS statement
  FROM (SELECT grantee, place, form, holder_name, name, string_agg(privilege, ', ' ORDER BY privilege) AS privileges
        FROM changes GROUP BY grantee, place, form, holder_name, name) of_table
  GROUP BY grantee, place, form, holder_name, privileges)
SELECT r.login, array_agg(statement ORDER BY place, statement), true,
  (SELECT format('GRANT SELECT, UPDATE, DELETE ON %s TO %s;', string_agg(DISTINCT name, ', '), r.name) FROM excess
   WHERE grantee = r.oid AND is_service AND is_sensitive HAVING count(*) > 0)
FROM statements JOIN roles r ON r.oid = grantee GROUP BY r.oid, r.name, r.login
-- This role reads every table, but the policies still apply to it.
UNION ALL SELECT login, ARRAY[format('REVOKE pg_read_all_data FROM %s;', name)], false, NULL
FROM abilities JOIN pg_auth_members ON member = abilities.oid AND roleid = 'pg_read_all_data'::regrole
WHERE NOT reads_all AND login <> current_user
ORDER BY 1
