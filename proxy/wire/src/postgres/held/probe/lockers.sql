-- Counts the transactions that may have held one of the rows' locks since the snapshot. A row's xmax
-- names its last locker, or a multixact of several, and the query reads it just before it locks.
--
-- A snapshot does not list subtransactions, so a locker also counts if an older transaction, which may be
-- its parent, has committed since. A locker that began after the snapshot counts even if it has rolled
-- back, because it has overwritten the xmax of whoever came before.
SELECT pg_catalog.count(*)
FROM (SELECT accede_marks FROM ({query}) locked) found,
  pg_catalog.unnest(accede_marks) mark,
  LATERAL (
    SELECT mark
    UNION ALL
    SELECT xid FROM pg_catalog.pg_get_multixact_members(
      CASE WHEN pg_catalog.mxid_age(mark) BETWEEN 1 AND (
        SELECT pg_catalog.mxid_age(datminmxid) FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()
      ) THEN mark END)
  ) locker (short_id),
  pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot()) oldest,
  pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot()) unborn,
  LATERAL (SELECT unborn::text::int8 + pg_catalog.age(unborn::xid) - pg_catalog.age(short_id)) widened (id)
WHERE CASE WHEN mark <> '0' AND id >= oldest::text::int8 THEN
  CASE pg_catalog.pg_xact_status(id::text::xid8)
    WHEN 'committed' THEN id >= unborn::text::int8 OR EXISTS (
      SELECT FROM pg_catalog.pg_snapshot_xip(pg_catalog.pg_current_snapshot()) running
      WHERE running::text::int8 <= id AND pg_catalog.pg_xact_status(running) = 'committed')
    WHEN 'aborted' THEN {counts_rollbacks} AND id >= unborn::text::int8
  END
END
