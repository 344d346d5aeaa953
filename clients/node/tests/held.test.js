// The package behind `accede proxy --mode held`, on a database without the capture.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, test } from "node:test";

import { afterCommit, Coordinator, instrumentFetch, local, transaction } from "accede";
import Cursor from "pg-cursor";

import { LIBRARIES, newPostgres, newPrisma } from "./libraries.js";
import {
  barrier,
  checkXidsStayApart,
  detached,
  directPool,
  emails,
  gate,
  INSERT,
  newPool,
  rolledBack,
  saying,
  serveJoined,
  STILL_OPEN,
} from "./support.js";

const { env } = process;
const HELD_URL = env.ACCEDE_TEST_HELD_URL;
const database = directPool(env.ACCEDE_TEST_HELD_DIRECT_URL);
const visible = (prefix) => emails(prefix, database);
const insert = (email) => `INSERT INTO customer (email) VALUES ('${email}')`;
const strictFetch = instrumentFetch();

for (const [name, open] of Object.entries(LIBRARIES)) {
  describe(name, () => {
    test("XIDs stay apart, and a lost one is refused", async (t) => {
      const { run, begin } = await open(t, 2, HELD_URL);
      const ways = [
        (email) => run(insert(email)),
        (email) => begin((tx) => run(insert(email), tx)),
      ];
      await checkXidsStayApart(ways, { database });
      const late = detached(() => run(insert(randomUUID())));
      await assert.rejects(late, saying(/25006/));
    });

    test("only the transaction sees its rows until the commit hook", async (t) => {
      const { run, begin } = await open(t, 2, HELD_URL);
      const id = randomUUID();
      let seen;
      await transaction("test", async () => {
        await afterCommit(async () => (seen = await visible(id)));
        await Promise.all([1, 2].map((n) => begin((tx) => run(insert(`${id} ${n}`), tx))));
        await assert.rejects(Promise.resolve(run(insert(`${id} 1`))), saying(/23505/));
        await run(`UPDATE customer SET email = '${id} 3' WHERE email = '${id} 2'`);
        assert.deepEqual(await visible(id), []);
      });
      assert.deepEqual(seen, [`${id} 1`, `${id} 3`]);
    });

    test("an open read after a local commit is not pending, but a write is", async (t) => {
      const { run, begin } = await open(t, 2, HELD_URL);
      const id = randomUUID();
      const leaveOpen = (email, text) =>
        begin((tx) => transaction("test", () => run(insert(email)).then(() => run(text, tx))));
      await leaveOpen(`${id} kept`, "SELECT 1");
      await assert.rejects(leaveOpen(`${id} undone`, insert(`${id} open`)), STILL_OPEN);
      assert.deepEqual(await visible(id), [`${id} kept`]);
    });
  });
}

const onPostgres = (version) => (t) => {
  const sql = newPostgres(t, version, 2, HELD_URL);
  const add = (db, email) => db`INSERT INTO customer (email) VALUES (${email})`;
  return [(email) => add(sql, email), (email) => sql.begin((tx) => add(tx, email))];
};

const PREPARING = {
  pg(t) {
    const pool = newPool(t, { connectionString: HELD_URL });
    const add = (name) => (email) => pool.query({ name, text: INSERT, values: [email] });
    return [add("named"), add("named"), add(undefined)];
  },
  "postgres.js 3": onPostgres(3),
  "postgres.js 4": onPostgres(4),
  Prisma(t) {
    const prisma = newPrisma(t, 2, HELD_URL);
    const add = (email) => prisma.customer.create({ data: { email } });
    // A count of all customers would wait for the other transactions, which wait for this one.
    const count = (email) => prisma.customer.count({ where: { email } });
    return [add, (email) => prisma.$transaction([add(email), count(email)])];
  },
};

for (const [name, waysOf] of Object.entries(PREPARING)) {
  test(`the prepared statements of ${name} follow the XID`, (t) =>
    checkXidsStayApart(waysOf(t), { database }));
}

test("a cursor can be closed after its transaction has rolled back", async (t) => {
  const client = await newPool(t, { connectionString: HELD_URL }).connect();
  const cursor = new Cursor("SELECT id FROM note");
  await client.query("BEGIN");
  let xid;
  await rolledBack((given) => ((xid = given), client.query(cursor).read(1)));
  await new Coordinator().rollBack(xid, { undoWaitMs: 30_000 });
  await cursor.close();
  await client.query("ROLLBACK");
  client.release();
});

test("the commit hook of a called service runs when its rows are visible", async (t) => {
  const [pool, id, seen] = [newPool(t, { connectionString: HELD_URL }), randomUUID(), gate()];
  const url = await serveJoined(t, async (request, response) => {
    await pool.query(INSERT, [id + request.url]);
    await afterCommit(async () => seen.open(await visible(id)));
    response.end();
  });
  await rolledBack(() => strictFetch(`${url}/undone`));
  await transaction("test", () => strictFetch(`${url}/kept`));
  assert.deepEqual(await seen, [`${id}/kept`]);
});

for (const second of ["HELD", "OTHER"]) {
  const where = second === "HELD" ? "one database" : "two databases";
  for (const isCalled of [false, true]) {
    const who = isCalled ? "a called service" : "the caller";
    test(`a deadlock of ${who} in ${where} is retried`, async (t) => {
      const rows = ["HELD", second].map((name) => ({
        pool: newPool(t, { connectionString: env[`ACCEDE_TEST_${name}_URL`] }),
        email: randomUUID(),
      }));
      const run = (text) => (row) => rows[row].pool.query(text, [rows[row].email]);
      await local(() => Promise.all([0, 1].map(run(INSERT))));
      const increment = run("UPDATE customer SET orders = orders + 1 WHERE email = $1");
      const url = await serveJoined(t, async (request, response) => {
        await increment(Number(request.url.slice(1))).catch(() => (response.statusCode = 500));
        response.end();
      });
      const step = isCalled ? (row) => strictFetch(`${url}/${row}`) : increment;
      const bothHaveLocked = barrier(2);
      let runs = 0;
      const cross = async (first) => {
        runs++;
        await step(first);
        await bothHaveLocked();
        await step(1 - first);
      };
      await Promise.all([0, 1].map((n) => transaction("cross", () => cross(n), { retries: 3 })));
      assert.ok(runs > 2);
      const read = run("SELECT orders FROM customer WHERE email = $1");
      const found = await Promise.all([0, 1].map(read));
      assert.deepEqual(
        found.map((result) => result.rows),
        [[{ orders: 2 }], [{ orders: 2 }]],
      );
    });
  }
}
