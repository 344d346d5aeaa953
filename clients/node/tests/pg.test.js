import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { currentXid, instrumentPg, retry, transaction, withoutXid, withXid } from "accede";
import pg from "pg";
import Cursor from "pg-cursor";
import QueryStream from "pg-query-stream";

import {
  awaitEmails,
  checkXidsStayApart,
  connectionString,
  detached,
  direct,
  emails,
  INSERT,
  locally,
  newPool,
  OTHER_XID,
  rolledBack,
  STILL_OPEN,
  STILL_RUNNING,
  XID,
} from "./support.js";

async function newClient(t, options) {
  const client = instrumentPg(new pg.Client({ connectionString, ...options }));
  await client.connect();
  t.after(() => client.end());
  return client;
}

const settle = (resolve, reject) => (error) => (error ? reject(error) : resolve());

const waysOf = (pool) => [
  (email) => pool.query(INSERT, [email]),
  (email) => pool.query({ name: "add", text: INSERT, values: [email] }),
  (email) => locally(pool, (client) => client.query(INSERT, [email])),
  (email) =>
    new Promise((...done) => {
      pool.query("SELECT 1", () => pool.query(INSERT, [email], settle(...done)));
    }),
  (email) =>
    new Promise((...done) => {
      pool.connect((_, client, release) => {
        client.query("SELECT 1", () => {
          client.query(INSERT, [email], (error) => {
            release();
            settle(...done)(error);
          });
        });
      });
    }),
  (email) =>
    locally(pool, (client) =>
      client.query(new QueryStream(`${INSERT} RETURNING id`, [email])).toArray(),
    ),
];

test("a pool of two keeps XIDs apart", (t) => checkXidsStayApart(waysOf(newPool(t))));

for (const pipeline of [false, true]) {
  test(`one shared client keeps XIDs apart, pipeline: ${pipeline}`, async (t) => {
    const client = await newClient(t, { pipeline });
    await checkXidsStayApart([(email) => client.query(INSERT, [email])]);
  });
}

test("a rollback restores what cascades and triggers changed", async (t) => {
  const pool = newPool(t);
  const tables = ["customer", "orders", "line", "note", "audit"];
  const dump = () =>
    Promise.all(tables.map(async (name) => (await direct.query(`TABLE ${name} ORDER BY 1`)).rows));
  const before = await dump();
  await rolledBack(async () => {
    await pool.query("DELETE FROM customer WHERE id = 1");
    assert.notDeepEqual(await dump(), before);
  });
  await awaitEmails(
    "c1",
    before[0].map((row) => row.email).filter((e) => e.startsWith("c1")),
  );
  assert.deepEqual(await dump(), before);
});

test("a client that was taken before the transaction follows the task", async (t) => {
  const client = await newPool(t).connect();
  await rolledBack(async () => {
    await client.query(INSERT, ["held undone"]);
    await withoutXid(() => transaction("own", () => client.query(INSERT, ["held kept"])));
  }).finally(() => client.release());
  await awaitEmails("held", ["held kept"]);
});

test("a deliberate plain write survives the rollback", async (t) => {
  const pool = newPool(t, { max: 1 });
  await rolledBack(async () => {
    await pool.query(INSERT, ["plain before"]);
    await withoutXid(() =>
      locally(pool, async (client) => {
        await client.query("SET LOCAL accede.xid = ''");
        await client.query(INSERT, ["plain kept"]);
      }),
    );
    await pool.query(INSERT, ["plain after"]);
  });
  await awaitEmails("plain", ["plain kept"]);
});

test("a local transaction cannot span two global ones", async (t) => {
  const mixed = locally(newPool(t), (client) =>
    rolledBack(async () => {
      await client.query(INSERT, ["mixed 1"]);
      await withoutXid(() => transaction("other", () => client.query(INSERT, ["mixed 2"])));
    }),
  );
  await assert.rejects(mixed, { code: "0A000" });
  assert.deepEqual(await emails("mixed"), []);
});

for (const [kind, write] of Object.entries({
  statement: INSERT,
  CTE: `WITH added AS (${INSERT} RETURNING id) SELECT id FROM added`,
})) {
  test(`an open local write rolls the transaction back: ${kind}`, async (t) => {
    const pool = newPool(t);
    const late = locally(pool, async (client) => {
      const attempt = transaction("test", async () => {
        await pool.query(INSERT, ["open undone"]);
        await transaction("joined", () => client.query(write, ["open late"]));
        await withoutXid(() => transaction("other", () => pool.query("SELECT 1")));
      });
      await assert.rejects(attempt, STILL_OPEN);
    });
    await assert.rejects(late, { code: "40000" });
    await awaitEmails("open", []);
  });
}

test("an open cursor or a failed local transaction rolls the transaction back", async (t) => {
  const client = await newClient(t);
  const cursor = new Cursor("SELECT id FROM note");
  await client.query("BEGIN");
  const busy = transaction("test", () => client.query(cursor).read(1));
  await assert.rejects(busy, STILL_RUNNING);
  await cursor.close();
  const failed = transaction("test", () => assert.rejects(client.query("SELECT 1 / 0")));
  await assert.rejects(failed, STILL_OPEN);
});

test("a local read, or a write that has ended, does not prevent the commit", async (t) => {
  const [pool, closed] = [newPool(t), await newClient(t)];
  await locally(pool, (client) =>
    transaction("test", async () => {
      await locally(pool, (other) => other.query(INSERT, ["read kept"]));
      await client.query("SELECT id FROM note FOR UPDATE");
      await closed.query("BEGIN");
      await closed.query("SELECT 1");
      await closed.end();
    }),
  );
  await awaitEmails("read", ["read kept"]);
});

test("a task that outlives a rollback reads, cannot write, and begins its own", async (t) => {
  const pool = newPool(t);
  await detached(async () => {
    await pool.query("SELECT FROM customer");
    await assert.rejects(pool.query(INSERT, ["late refused"]), { code: "0A000" });
    await transaction("late", () => pool.query(INSERT, ["late own"]));
  });
  assert.deepEqual(await emails("late"), ["late own"]);
});

test("an unawaited statement rolls the transaction back, also while it waits for the pool", async (t) => {
  const pool = newPool(t, { max: 1 });
  const client = await pool.connect();
  let waiting, running;
  const waits = transaction("test", () => {
    waiting = assert.rejects(pool.query(INSERT, ["unawaited"]), { code: "0A000" });
  });
  await assert.rejects(waits, STILL_RUNNING);
  const runs = transaction("test", () => void (running = client.query("SELECT pg_sleep(0.2)")));
  await assert.rejects(runs, STILL_RUNNING);
  await running;
  client.release();
  await waiting;
  assert.deepEqual(await emails("unawaited"), []);
});

test("the setup of a connection that a foreign pool opens is awaited, not refused", async (t) => {
  await transaction("test", async () => {
    const client = await newClient(t);
    void client.query("SELECT pg_sleep(0.05)").then(() => client.query("SELECT 1"));
  });
});

test("an open write is found after its connection was used in another context", async (t) => {
  const client = await newClient(t);
  await client.query("BEGIN");
  const attempt = transaction("test", async () => {
    await client.query(INSERT, ["hidden"]);
    await assert.rejects(withoutXid(() => client.query("SELECT 1")));
  });
  await assert.rejects(attempt, STILL_OPEN);
  await client.query("ROLLBACK");
});

test("a caught error in a local transaction that has ended does not prevent the commit", async (t) => {
  const pool = newPool(t);
  await transaction("test", async () => {
    await assert.rejects(locally(pool, (client) => client.query("SELECT 1 / 0")));
    await assert.rejects(pool.query("SELECT 1 / 0"));
  });
});

test("retry does not repeat inside a local transaction that began before it", async (t) => {
  const client = await newClient(t);
  let attempts = 0;
  const conflict = () => {
    attempts++;
    return client.query("DO $$ BEGIN RAISE serialization_failure; END $$");
  };
  await client.query("BEGIN");
  await assert.rejects(retry(conflict), { code: "40001" });
  assert.equal(attempts, 1);
});

test("the XID is sent only when it changes, and a reset does not lose it", async (t) => {
  const client = await newClient(t);
  const sent = t.mock.method(client.connection, "query");
  await client.query("SELECT 1");
  await rolledBack(async () => {
    await client.query("SELECT 1");
    await client.query("RESET ALL");
    await client.query(INSERT, ["reset"]);
  });
  await client.query("SELECT 1");
  assert.equal(sent.mock.calls.filter((call) => call.arguments[0].startsWith("SET")).length, 2);
  await awaitEmails("reset", []);
});

test("a connection's events do not keep the XID under which it was opened", async (t) => {
  const pool = newPool(t);
  const pooled = await withXid(XID, () => pool.connect());
  const bare = await withXid(XID, () => newClient(t));
  const seen = [];
  for (const client of [pooled, bare]) {
    client.on("notification", () => seen.push(currentXid()));
    await client.query("LISTEN news");
    await client.query("NOTIFY news");
    await client.query("UNLISTEN news");
  }
  pooled.release();
  assert.deepEqual(seen, [undefined, undefined]);
});

test("a cursor that is closed unread frees its connection", async (t) => {
  const client = await newClient(t, { query_timeout: 10_000 });
  await transaction("test", () => client.query(new Cursor("SELECT 1")).close());
  await transaction("test", () =>
    once(client.query(new QueryStream("SELECT 1")).destroy(), "close"),
  );
  assert.equal((await client.query("SELECT 1")).rowCount, 1);
});

test("a query is not sent if its XID could not be set", async (t) => {
  // Unlike the proxy, PostgreSQL refuses the SET in a failed transaction, but takes the ROLLBACK.
  const client = await newClient(t, { connectionString: process.env.ACCEDE_TEST_DIRECT_URL });
  await assert.rejects(client.query("BEGIN; SELECT 1 / 0"));
  for (const rollBack of [
    () => client.query("ROLLBACK"),
    () => new Promise((...done) => client.query("ROLLBACK", settle(...done))),
    () => new Promise((...done) => client.query({ text: "ROLLBACK", callback: settle(...done) })),
    () => client.query(new Cursor("ROLLBACK")).read(1),
  ]) {
    await assert.rejects(withXid(OTHER_XID, rollBack), { code: "25P02" });
  }
});

test("a pool replaces a lost connection, and tells the new one", async (t) => {
  const pool = newPool(t, { max: 1, application_name: "lost" });
  await rolledBack(async () => {
    await pool.query(INSERT, ["lost before"]);
    const kill =
      "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = $1";
    pool.on("error", () => {});
    await Promise.all([once(pool, "error"), direct.query(kill, ["lost"])]);
    await pool.query(INSERT, ["lost after"]);
  });
  await awaitEmails("lost", []);
});

// Last, because it cannot be taken back.
test("the whole module can be instrumented, also twice", async (t) => {
  instrumentPg(instrumentPg(pg));
  const pool = new pg.Pool({ connectionString, max: 2 });
  t.after(() => pool.end());
  await checkXidsStayApart([...waysOf(pool).slice(2), ...waysOf(newPool(t)).slice(0, 1)]);
});
