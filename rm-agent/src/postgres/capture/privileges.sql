-- Other roles only read here, whatever default privileges have given them. A row in accede_capture.kept
-- would exempt a table from rollbacks, and a simple view passes writes on with its owner's rights.
DO $$
DECLARE
  excess record;
BEGIN
  FOR excess IN
    SELECT o.name, a.privilege_type, CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
    FROM (SELECT oid::regclass::text, relowner, relacl FROM pg_catalog.pg_class WHERE relnamespace = 'accede_capture'::regnamespace
          UNION ALL SELECT 'SCHEMA accede_capture', nspowner, nspacl FROM pg_catalog.pg_namespace WHERE nspname = 'accede_capture')
         o (name, owner, acl),
      pg_catalog.aclexplode(o.acl) a
    WHERE a.grantee <> o.owner AND a.privilege_type NOT IN ('SELECT', 'USAGE')
  LOOP
    EXECUTE format('REVOKE %s ON %s FROM %s CASCADE', excess.privilege_type, excess.name, excess.grantee);
  END LOOP;
END $$;
