import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";

import { local, transaction } from "accede";
import { DataSource } from "typeorm";

import { deliver, newXid, recorded, signed } from "./callbacks.js";
import { LIBRARIES } from "./libraries.js";
import { LIBRARIES as ON_MYSQL } from "./mysql.js";
import { direct, eventually, gate, locally, newPool, rolledBack } from "./support.js";

const { ACCEDE_TEST_HELD_URL: HELD, ACCEDE_TEST_MARIADB_URL: MARIADB } = process.env;

async function typeOrmOnMariaDb(t) {
  const db = await new DataSource({ type: "mariadb", url: MARIADB }).initialize();
  t.after(() => db.destroy());
  return { run: (text, tx = db) => tx.query(text), begin: (work) => db.transaction(work) };
}

const EVERYWHERE = {
  ...LIBRARIES,
  "pg in held mode": (t, max) => LIBRARIES.pg(t, max, HELD),
  "TypeORM on MariaDB": typeOrmOnMariaDb,
  ...Object.fromEntries(Object.entries(ON_MYSQL).map(([name, open]) => [`${name} on MySQL`, open])),
};

/** An action whose `done` lists the handlers that passed the fence and committed. */
function fenced(db, { confirms = true, inside = () => {} } = {}) {
  const done = [];
  const handler = (name) => async (call) => {
    const passed = await db.begin(async (tx) => {
      if (!(await call.fence(tx))) return false;
      await db.run(`INSERT INTO ledger (account, version) VALUES ('${call.key}', 1)`, tx);
      await inside(name);
      return true;
    });
    if (passed) done.push(name);
  };
  const names = ["run", "cancel", ...(confirms ? ["confirm"] : [])];
  const action = recorded(Object.fromEntries(names.map((name) => [name, handler(name)])));
  const send = (direction, { xid, branch } = action.seen[0]) =>
    deliver(signed({ xid, branch, direction, step: action.id }));
  return Object.assign(action, { done, send });
}

for (const [name, open] of Object.entries(EVERYWHERE)) {
  test(`${name}: the fence lets each handler take effect once, and in order`, async (t) => {
    const db = await open(t, 3);
    const confirmed = fenced(db);
    await transaction("test", () => confirmed());
    await eventually(() => assert.equal(confirmed.done.join(), "run,confirm"));
    assert.equal(await confirmed.send("confirm"), "204 ");
    assert.match(await confirmed.send("confirm", { xid: newXid(), branch: 1 }), /^410 .* missing/);
    assert.equal(confirmed.done.join(), "run,confirm");

    const canceled = fenced(db);
    await rolledBack(() => canceled());
    assert.equal(await canceled.send("compensate"), "204 ");
    assert.match(await canceled.send("confirm"), /^410 .* has the status 2/);
    assert.equal(canceled.done.join(), "run,cancel");

    const step = fenced(db, { confirms: false });
    await transaction("test", async (xid) => {
      const thrice = (direction, branch) =>
        Promise.all([1, 2, 3].map(() => step.send(direction, { xid, branch })));
      assert.deepEqual(await thrice("run", 1), Array(3).fill("200 null"));
      assert.deepEqual(await thrice("compensate", 1), Array(3).fill("204 "));
      assert.deepEqual(await thrice("compensate", 2), Array(3).fill("204 "));
      for (const branch of [1, 2]) {
        assert.match(await step.send("run", { xid, branch }), /^410 .* came after its cancel/);
      }
    });
    assert.equal(step.done.join(), "run,cancel");
  });
}

for (const name of ["pg", "TypeORM on MariaDB"]) {
  test(`${name}: a cancel waits for an uncommitted run, and skips a failed one`, async (t) => {
    const db = await EVERYWHERE[name](t, 3);
    for (const commits of [true, false]) {
      const [entered, finish] = [gate(), gate()];
      const inside = async (handler) => {
        entered.open();
        await finish;
        assert.ok(commits || handler !== "run");
      };
      const step = fenced(db, { confirms: false, inside });
      await transaction("test", async (xid) => {
        const run = step.send("run", { xid, branch: 1 });
        await entered;
        const cancel = step.send("compensate", { xid, branch: 1 });
        await eventually(async () => {
          const waiting =
            name === "pg"
              ? (await direct.query("SELECT FROM pg_locks WHERE NOT granted")).rows
              : await db.run(
                  "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'INSERT INTO accede_fence%'",
                );
          assert.equal(waiting.length, 1);
        });
        finish.open();
        assert.match(await run, commits ? /^200/ : /^503/);
        assert.equal(await cancel, "204 ");
      });
      assert.equal(step.done.toSorted().join(), commits ? "cancel,run" : "");
    }
  });
}

for (const [name, open] of Object.entries(LIBRARIES)) {
  test(`${name}: the fence refuses the caller's local transaction`, async (t) => {
    const db = await open(t, 1);
    let callers;
    const action = recorded({ run: (call) => call.fence(callers) });
    const work = () => db.begin((tx) => ((callers = tx), action()));
    await assert.rejects(transaction("test", work), /began before its handler/);
  });
}

test("the fence refuses autocommit, and says how to create its table", async (t) => {
  const pool = newPool(t);
  const client = await local(() => pool.connect());
  const mariadb = await typeOrmOnMariaDb(t);
  const withoutTable = (call) =>
    locally(pool, async (tx) => {
      await tx.query("SET LOCAL search_path = pg_catalog");
      await call.fence(tx);
    });
  const withoutMariaDbTable = (call) =>
    mariadb.begin(async (tx) => {
      const empty = `empty_${randomUUID().slice(0, 8)}`;
      for (const verb of ["CREATE DATABASE", "USE"]) await tx.query(`${verb} ${empty}`);
      await call.fence(tx);
    });
  for (const [run, message] of [
    ...[pool, client, undefined].map((tx) => [(call) => call.fence(tx), /not in a transaction/]),
    [withoutTable, /accede schema create URL/],
    [withoutMariaDbTable, /accede schema create URL/],
  ]) {
    const work = () => recorded({ run })();
    await assert.rejects(transaction("test", work), { name: "ActionError", message });
  }
  // Older versions of pg do not tell.
  client.getTransactionStatus = undefined;
  const work = () => recorded({ run: (call) => call.fence(client) })();
  await assert
    .rejects(transaction("test", work), /not in a transaction/)
    .finally(() => client.release());
});
