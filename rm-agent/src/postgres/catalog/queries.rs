//! The catalog queries for a table and its columns.

pub(super) const TABLE_SQL: &str = r"
SELECT c.oid::int8, n.nspname::text, c.relname::text, c.relkind::text, c.relpersistence::text,
       row_security_active(c.oid),
       EXISTS (SELECT FROM pg_catalog.pg_rewrite r WHERE r.ev_class = c.oid),
       c.relkind = 'r' AND EXISTS (SELECT FROM pg_catalog.pg_inherits i WHERE i.inhparent = c.oid),
       (SELECT coalesce(json_agg(json_build_object(
                 'name', t.tgname, 'schema', p.pronamespace::regnamespace::text,
                 'function', p.proname, 'events', t.tgtype,
                 'columns', ARRAY(SELECT a.attname FROM pg_catalog.pg_attribute a
                                  WHERE a.attrelid = t.tgrelid AND a.attnum = ANY (t.tgattr)),
                 'definition', pg_catalog.pg_get_triggerdef(t.oid),
                 'source', p.prosrc) ORDER BY t.tgname), '[]')::text
        FROM pg_catalog.pg_trigger t
        JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid
        WHERE t.tgrelid = ANY (c.oid || tree.ids) AND (t.tgrelid = c.oid OR t.tgparentid = 0)
          AND NOT t.tgisinternal AND t.tgenabled IN ('O', 'A')
          AND NOT (t.tgname = 'zz_accede_capture_attempt' AND p.prosrc LIKE '%accede_capture.record(%')
          -- They look at nothing but the row.
          AND NOT (p.pronamespace = 'pg_catalog'::regnamespace AND p.proname IN (
            'suppress_redundant_updates_trigger', 'tsvector_update_trigger',
            'tsvector_update_trigger_column'))),
       (SELECT coalesce(json_agg(json_build_object('function', f.name, 'column', (
                 SELECT a.attname FROM pg_catalog.pg_attribute a
                 WHERE a.attrelid = c.oid AND a.attnum = f.num AND a.attgenerated = ''))
               ORDER BY f.name), '[]')::text
        FROM (SELECT p.proname, u.num FROM (
                SELECT x.refobjid, d.adnum FROM pg_catalog.pg_attrdef d
                JOIN pg_catalog.pg_depend x ON x.classid = 'pg_catalog.pg_attrdef'::regclass
                     AND x.objid = d.oid AND x.refclassid = 'pg_catalog.pg_proc'::regclass
                WHERE d.adrelid = c.oid
                UNION ALL
                SELECT x.refobjid, NULL FROM pg_catalog.pg_constraint k
                JOIN pg_catalog.pg_depend x ON x.classid = 'pg_catalog.pg_constraint'::regclass
                     AND x.objid = k.oid AND x.refclassid = 'pg_catalog.pg_proc'::regclass
                WHERE k.conrelid = c.oid OR k.contypid = ANY (ARRAY(
                  SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = c.oid))
              ) u(id, num)
              JOIN pg_catalog.pg_proc p ON p.oid = u.id
              JOIN pg_catalog.pg_language l ON l.oid = p.prolang
              WHERE l.lanname NOT IN ('internal', 'c')
              UNION
              -- Built-in functions have no recorded dependencies, but are in the text.
              SELECT p.proname, d.adnum FROM pg_catalog.pg_attrdef d
              CROSS JOIN LATERAL regexp_matches(
                pg_catalog.pg_get_expr(d.adbin, d.adrelid), '([a-z0-9_]+)\(', 'g') call
              JOIN pg_catalog.pg_proc p ON p.proname = call[1]
                   AND p.pronamespace = 'pg_catalog'::regnamespace
              WHERE d.adrelid = c.oid AND p.provolatile = 'v' AND NOT p.proname = ANY($2)
             ) f(name, num)),
       (SELECT quote_ident(rn.nspname) || '.' || quote_ident(r.relname)
        FROM pg_catalog.pg_class r JOIN pg_catalog.pg_namespace rn ON rn.oid = r.relnamespace
        WHERE c.relispartition AND r.oid = pg_catalog.pg_partition_root(c.oid)),
       ARRAY(SELECT relid::oid::int8 FROM pg_catalog.pg_partition_tree(c.oid) WHERE isleaf),
       (SELECT CASE
                 WHEN p.relkind = 'f' THEN 'is a foreign table'
                 WHEN p.relpersistence <> 'p' THEN 'is unlogged or temporary'
                 WHEN EXISTS (SELECT FROM pg_catalog.pg_index i
                              JOIN pg_catalog.pg_class x ON x.oid = i.indexrelid
                              WHERE i.indrelid = p.oid AND NOT x.relispartition
                                AND (i.indisunique OR i.indisexclusion))
                   THEN 'has a unique index of its own'
                 WHEN EXISTS (SELECT FROM pg_catalog.pg_constraint k
                              WHERE k.contype = 'f' AND k.confrelid = p.oid AND k.conparentid = 0)
                   THEN 'is referenced by a foreign key of its own'
               END AS why
        FROM pg_catalog.pg_class p WHERE p.oid = ANY (tree.ids) AND p.oid <> c.oid ORDER BY why LIMIT 1),
       c.reltype::int8, (SELECT y.typarray::int8 FROM pg_catalog.pg_type y WHERE y.oid = c.reltype),
       has_table_privilege(c.oid, 'SELECT') AND has_any_column_privilege(c.oid, 'UPDATE'),
       3 = (SELECT count(*) FROM pg_catalog.pg_trigger t WHERE t.tgrelid = c.oid
            AND t.tgenabled = 'A' AND t.tgqual IS NOT NULL
            AND t.tgfoid = 'pg_catalog.suppress_redundant_updates_trigger'::regproc
            AND t.tgname IN ('accede_capture_insert', 'accede_capture_update', 'accede_capture_delete')),
       has_table_privilege(c.oid, 'SELECT'),
       (SELECT oid::int8 FROM pg_catalog.pg_roles WHERE rolname = current_user)
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
-- As an array, because the planner expects 1,000 rows of the function. It would then scan whole
-- catalogs, and compile the query.
CROSS JOIN LATERAL (
  SELECT ARRAY(SELECT relid::oid FROM pg_catalog.pg_partition_tree(c.oid)) OFFSET 0) tree(ids)
WHERE c.oid = (SELECT to_regclass($1))";

/// The select list that [`ValueKind`](super::constraints::ValueKind) reads for `a`, an attribute of
/// a table or an index that is compared with the given collation. Requires `type_of_value!`.
macro_rules! value_kind {
    ($collation:literal) => {
        concat!(
            "a.atttypid::int8, v.base::int8, v.kind, a.atttypmod,
       (SELECT quote_ident(ln.nspname) || '.' || quote_ident(l.collname)
        FROM pg_catalog.pg_collation l JOIN pg_catalog.pg_namespace ln ON ln.oid = l.collnamespace
        WHERE l.oid = ",
            $collation,
            " AND NOT l.collisdeterministic),
       v.hashes"
        )
    };
}

/// A lateral join `v` that summarizes the type of the attribute `a` and all types nested in it.
macro_rules! type_of_value {
    () => {
        "CROSS JOIN LATERAL (
  WITH RECURSIVE parts(id) AS (
    SELECT a.atttypid
    UNION
    SELECT x.id FROM parts JOIN pg_catalog.pg_type p ON p.oid = parts.id
    CROSS JOIN LATERAL (
      SELECT p.typelem WHERE p.typcategory = 'A' AND p.typelem <> 0
      UNION ALL
      SELECT p.typbasetype WHERE p.typtype = 'd'
      UNION ALL
      SELECT f.atttypid FROM pg_catalog.pg_attribute f
      WHERE p.typtype = 'c' AND f.attrelid = p.typrelid AND f.attnum > 0 AND NOT f.attisdropped
      UNION ALL
      SELECT r.rngsubtype FROM pg_catalog.pg_range r
      WHERE p.oid IN (r.rngtypid, r.rngmultitypid)
    ) x(id)
  )
  SELECT bool_or(y.typtype = 'm' OR y.oid IN (22, 30)) AS needs_text, bool_or(y.oid = 142) AS has_xml,
         bool_and(y.typsend <> 0 AND y.typreceive <> 0
                  AND y.typreceive::text !~ '^(pg|brin)_.*_recv$'
                  OR y.typname IN ('pg_lsn', 'pg_snapshot')) AS has_binary_form,
         -- Some types send values that they do not receive: an empty tsquery, a circle with a
         -- negative radius, an unclosed ring in PostGIS. Unknown extensions may have more.
         bool_or(y.typname IN ('tsquery', 'circle')
                 OR y.typtype = 'b' AND y.oid >= 16384 AND y.typcategory <> 'A'
                    AND y.typname NOT IN ('citext', 'hstore', 'ltree', 'vector')
                 OR (SELECT bool_or(NOT convalidated) FROM pg_catalog.pg_constraint
                     WHERE contypid = y.oid) IS TRUE) AS may_be_refused,
         bool_and(y.typtype <> 'b' OR y.typcategory = 'A' AND y.typelem <> 0
                  -- Uncorrelated, to keep the estimated cost below the threshold for JIT. Support
                  -- function 2 is the extended hash, which PostGIS does not have.
                  OR y.oid IN (SELECT unnest(ARRAY[o.opcintype, c.castsource])
                               FROM pg_catalog.pg_opclass o
                               JOIN pg_catalog.pg_am m ON m.oid = o.opcmethod AND m.amname = 'hash'
                               JOIN pg_catalog.pg_amproc h ON h.amprocfamily = o.opcfamily
                                    AND h.amproclefttype = o.opcintype AND h.amprocnum = 2
                               LEFT JOIN pg_catalog.pg_cast c
                                    ON c.casttarget = o.opcintype AND c.castmethod = 'b'
                               WHERE o.opcdefault) IS TRUE) AS hashes,
         (SELECT CASE WHEN d.typtype = 'd' THEN d.typbasetype ELSE d.oid END
          FROM pg_catalog.pg_type d WHERE d.oid = a.atttypid) AS base,
         -- As an enum's, equal values of ltree have equal bytes, and it has no hashes before 17.
         (SELECT CASE WHEN 'ltree' IN (d.typname, e.typname) THEN 'e'
                      WHEN d.typtype = 'd' THEN e.typtype ELSE d.typtype END::text
          FROM pg_catalog.pg_type d LEFT JOIN pg_catalog.pg_type e ON e.oid = d.typbasetype
          WHERE d.oid = a.atttypid) AS kind
  FROM pg_catalog.pg_type y WHERE y.oid = ANY (ARRAY(TABLE parts))
) v"
    };
}

/// The condition that joins `accede_parent` and `accede_child` as the foreign key `k` does: with
/// its own operators, and with the equality of the referenced columns' collations.
macro_rules! key_join {
    () => {
        "(SELECT string_agg(format('accede_parent.%I%s%s OPERATOR(%s.%s) accede_child.%I%s',
            p.attname,
            CASE WHEN o.oprleft <> p.atttypid AND l.typtype <> 'p'
                 THEN format('::%s.%I', l.typnamespace::regnamespace, l.typname) END,
            -- All deterministic collations agree on equality, and the child's has its index.
            (SELECT format(' COLLATE %s.%I', x.collnamespace::regnamespace, x.collname)
             FROM pg_catalog.pg_collation x
             WHERE x.oid IN (p.attcollation, f.attcollation) AND p.attcollation <> 0
             ORDER BY x.oid = p.attcollation AND NOT x.collisdeterministic DESC,
                      x.collisdeterministic DESC, x.oid = f.attcollation DESC LIMIT 1),
            o.oprnamespace::regnamespace, o.oprname, f.attname,
            CASE WHEN o.oprright <> f.atttypid AND r.typtype <> 'p'
                 THEN format('::%s.%I', r.typnamespace::regnamespace, r.typname) END),
          ' AND ')
  FROM unnest(k.confkey, k.conkey, k.conpfeqop) u(referenced, referencing, operator)
  JOIN pg_catalog.pg_attribute p ON p.attrelid = k.confrelid AND p.attnum = u.referenced
  JOIN pg_catalog.pg_attribute f ON f.attrelid = k.conrelid AND f.attnum = u.referencing
  JOIN pg_catalog.pg_operator o ON o.oid = u.operator
  JOIN pg_catalog.pg_type l ON l.oid = o.oprleft
  JOIN pg_catalog.pg_type r ON r.oid = o.oprright)"
    };
}

pub(in crate::postgres) use key_join;

pub(super) const COLUMNS_SQL: &str = concat!(
    "
SELECT a.attname::text, quote_ident(tn.nspname) || '.' || quote_ident(t.typname),
       a.attgenerated::text, a.attidentity::text,
       v.needs_text OR v.has_xml,
       v.has_binary_form,
       v.has_xml AND v.base <> 142 AND t.oid <> 143,
       ",
    value_kind!("a.attcollation"),
    ", v.may_be_refused AND a.attgenerated = '',
       a.attlen = -1 AND t.typcategory NOT IN ('N', 'I', 'R')
         AND NOT (t.typcategory = 'S' AND a.atttypmod BETWEEN 0 AND 1028)
FROM pg_catalog.pg_attribute a
JOIN pg_catalog.pg_type t ON t.oid = a.atttypid
JOIN pg_catalog.pg_namespace tn ON tn.oid = t.typnamespace
",
    type_of_value!(),
    "
WHERE a.attrelid = (SELECT $1::int8::oid) AND a.attnum > 0 AND NOT a.attisdropped
ORDER BY a.attnum"
);
