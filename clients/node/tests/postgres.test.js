import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";

import { currentXid, local, transaction } from "accede";

import { newPostgres, POSTGRES_JS } from "./libraries.js";
import { occupyGate } from "./rush.js";
import {
  checkXidsStayApart,
  direct,
  emails,
  eventually,
  rolledBack,
  STILL_OPEN,
} from "./support.js";

const file = `${process.env.ACCEDE_TEST_WORK}/insert.sql`;
writeFileSync(file, "INSERT INTO customer (email) VALUES ($1)");

const add = (sql, email) => sql`INSERT INTO customer ${sql({ email })} RETURNING id`;

async function reserved(sql, work) {
  const connection = await sql.reserve();
  try {
    return await work(connection);
  } finally {
    connection.release();
  }
}

for (const version of Object.keys(POSTGRES_JS)) {
  test(`postgres.js ${version} keeps XIDs apart in each kind of query`, async (t) => {
    const sql = newPostgres(t, version);
    await checkXidsStayApart([
      (email) => add(sql, email),
      (email) => sql.file(file, [email]),
      (email) => sql.begin((tx) => [add(tx, email)]),
      (email) => sql.begin((tx) => tx.savepoint((inner) => inner.file(file, [email]))),
      (email) => reserved(sql, (connection) => add(connection, email)),
      (email) => sql.begin((tx) => add(tx, email).cursor(() => {})),
      ...(sql.batch ? [(email) => sql.batch([add(sql, email)])] : []),
    ]);
  });

  test(`postgres.js ${version} frees its connection after cursors, COPY and a cancel`, async (t) => {
    const sql = newPostgres(t, version, 1);
    await transaction("test", async (xid) => {
      const seen = new Set();
      await sql`SELECT 1`.cursor(() => void seen.add(currentXid()));
      await sql`SELECT 1`.forEach(() => seen.add(currentXid()));
      assert.deepEqual([...seen], [xid]);
      for await (const [row] of sql`SELECT generate_series(1, 3) n`.cursor()) seen.add(row.n);
      for await (const [row] of sql`SELECT generate_series(4, 9) n`.cursor()) if (row) break;
      assert.equal(seen.size, 4);
      await (await sql`COPY (SELECT 1) TO STDOUT`.readable()).toArray();
      const canceled = sql`SELECT pg_sleep(60)`.execute();
      canceled.cancel();
      await assert.rejects(canceled, { code: "57014" });
      await sql`SELECT 1`;
    });
    await rolledBack(() =>
      sql.begin(async (tx) =>
        pipeline(["copied\n"], await tx`COPY customer (email) FROM STDIN`.writable()),
      ),
    );
    assert.equal((await sql`SELECT FROM customer WHERE email = 'copied'`).count, 0);
  });

  test(`postgres.js ${version} serves its waiting queries after a connection is lost`, async (t) => {
    const sql = newPostgres(t, version, 1);
    const lost = assert.rejects(sql`SELECT pg_sleep(61)`.execute());
    const kill = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query = $1";
    const waiting = Promise.allSettled([1, 2, 3].map((n) => sql`SELECT ${n}::int`));
    await eventually(async () =>
      assert.ok((await direct.query(kill, ["SELECT pg_sleep(61)"])).rowCount),
    );
    await lost;
    // Version 3 also gives the error to the first of them.
    assert.equal((await waiting).at(-1).status, "fulfilled");
    await assert.rejects(sql.file(`${file}.missing`), { code: "ENOENT" });
    await assert.rejects(sql`SELECT ${undefined}`, { code: "UNDEFINED_VALUE" });
    await sql`SELECT 1`;
  });

  test(`postgres.js ${version} sends a pool's first write before the COMMIT`, async (t) => {
    const email = `unawaited ${version}`;
    const work = async (tx) => {
      // `execute` passes the query to its connection in the next microtask.
      add(tx, email).execute();
      await Promise.resolve();
    };
    await transaction("test", () => newPostgres(t, version).begin(work));
    assert.deepEqual(await emails(email), [email]);
  });

  test(`postgres.js ${version} allows BEGIN under an XID only on a reserved connection`, async (t) => {
    const sql = newPostgres(t, version, 1);
    await rolledBack(() => assert.rejects(sql`BEGIN`, /use sql.begin/));
    await reserved(sql, async (connection) => {
      await connection`BEGIN`;
      const attempt = transaction("test", () => add(connection, "reserved"));
      await assert.rejects(attempt, STILL_OPEN);
      await connection`ROLLBACK`;
    });
  });

  test(`postgres.js ${version} refuses a connection that is back in the pool`, async (t) => {
    const sql = newPostgres(t, version, 1);
    for (const use of [(work) => sql.begin(work), (work) => reserved(sql, work)]) {
      await rolledBack(async () => {
        const { leaked } = await use(async (leaked) => ({ leaked, rows: await leaked`SELECT 1` }));
        await local(() => sql`SELECT 1`);
        await assert.rejects(add(leaked, "leaked"), /has ended/);
      });
    }
  });
}

test("postgres.js 4 can cancel a local transaction that waits at the pool gate", async (t) => {
  const sql = newPostgres(t, 4, 3);
  const { coordinator, leave } = await occupyGate(t, () => reserved(sql, () => {}));
  const work = () => sql.begin(assert.fail).signal(AbortSignal.abort());
  await assert.rejects(coordinator.transaction("test", work), { code: "57014" });
  await leave();
});
