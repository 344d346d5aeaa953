import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, test } from "node:test";

import { local, middleware, publish, record, retry, transaction } from "accede";
import express from "express";
import { Kysely, MysqlDialect, PostgresDialect } from "kysely";

import {
  awaitEmails,
  checkXids,
  deadlock,
  direct,
  emails,
  insert,
  LIBRARIES,
  newPool,
  rows,
  visit,
} from "./mysql.js";
import { checkRush } from "./rush.js";
import {
  direct as directPg,
  eventually,
  fetchAndCommit,
  gate,
  newPool as newPgPool,
  rolledBack,
  serve,
  STILL_OPEN,
  STILL_RUNNING,
} from "./support.js";

const slow = { skip: process.env.ACCEDE_TEST_SLOW !== "1" };

for (const [name, open] of Object.entries(LIBRARIES)) {
  describe(`${name} on MySQL`, () => {
    test("XIDs stay apart", async (t) => {
      const { run, begin } = await open(t, 2);
      await checkXids([
        (email) => run(insert(email)),
        (email) => begin((tx) => run(insert(email), tx)),
        async (email) => {
          await assert.rejects(async () => await run("SELECT missing FROM buyer"));
          await run(insert(email));
        },
      ]);
    });

    // Drizzle has no pool of its own.
    if (name !== "Drizzle")
      test("a rush for one row goes through", async (t) =>
        checkRush(t, await open(t, 3), "buyer"));

    test("pending work rolls back, and an enclosing read does not", async (t) => {
      const { run, begin } = await open(t, 1);
      const id = randomUUID();
      let unawaited;
      const early = transaction("test", () => void (unawaited = run(insert(id)).catch(() => {})));
      await assert.rejects(early, STILL_RUNNING);
      await unawaited;
      const enclosed = (text) => begin((tx) => transaction("test", () => run(text, tx)));
      await assert.rejects(enclosed(insert(id)), STILL_OPEN);
      await enclosed("SELECT 1 FROM buyer LIMIT 1");
      // The one connection has not kept the transaction that failed.
      await local(() => run(insert(`${id} later`)));
      await awaitEmails(id, [`${id} later`]);
    });

    test("a response inside a local transaction depends on how that ends", async (t) => {
      const { run, begin } = await open(t, 2);
      const id = randomUUID();
      const respondInside = async (statement, after = () => {}) => {
        const handler = (_, response) =>
          begin(async (tx) => {
            await run(statement, tx);
            response.json({});
            await after(tx);
          }).catch(() => {});
        const url = await serve(t, express().use(middleware()).get("/", handler));
        return (await fetchAndCommit(url)).status;
      };
      assert.equal(await respondInside(insert(`${id} kept`)), 200);
      assert.equal(await respondInside("SELECT 1", (tx) => run(insert(`${id} later`), tx)), 200);
      assert.equal(await respondInside("SELECT 1", assert.fail), 200);
      assert.equal(await respondInside(insert(`${id} undone`), assert.fail), 424);
      assert.deepEqual(await emails(id), [`${id} kept`, `${id} later`]);
    });

    test("retry repeats after a deadlock, and a queued write takes effect once", async (t) => {
      const { run, begin } = await open(t, 1);
      const { first, second, isFirstDone, visits } = await deadlock(t);
      let attempts = 0;
      const work = async (tx) => {
        attempts++;
        await run(first, tx);
        isFirstDone();
        await Promise.all([run(second, tx), run(first, tx)]);
      };
      await transaction("test", () => retry(() => begin(work)));
      assert.deepEqual([attempts, await visits()], [2, [2, 1]]);
    });

    test("retry inside a local transaction cannot commit half of it", async (t) => {
      const { run, begin } = await open(t, 1);
      const { first, second, isFirstDone, visits } = await deadlock(t);
      const work = async (tx) => {
        await run(first, tx);
        isFirstDone();
        await retry(() => run(second, tx)).catch(() => {});
      };
      await assert.rejects(transaction("test", () => begin(work)));
      assert.deepEqual(await visits(), [0, 0]);
    });

    test("retry also outlasts conflicts at the commit", slow, async (t) => {
      const { run, begin } = await open(t, 4);
      const pair = [randomUUID(), randomUUID()];
      for (const email of pair) await rows(insert(email));
      const entrances = [rolledBack, (work) => transaction("test", work), local];
      const contend = (_, task) => {
        const order = task % 2 ? pair : pair.toReversed();
        const work = (tx) => Promise.all(order.map((email) => run(visit(email), tx)));
        return entrances[task % 3](() => retry(() => begin(work)));
      };
      await Promise.all(Array.from({ length: 12 }, contend));
      const visits = () => rows("SELECT visits FROM buyer WHERE email IN (?)", [pair]);
      await eventually(async () => assert.deepEqual(await visits(), Array(2).fill({ visits: 8 })));
    });

    test("a lost connection fails its transaction, and the next one is told the XID", async (t) => {
      const { run, begin } = await open(t, 1);
      const id = randomUUID();
      let isKilled = false;
      const work = async (tx) => {
        await local(() => run(`SELECT GET_LOCK('${id}', 0)`, tx));
        await run(insert(`${id} lost`), tx);
        const [{ thread }] = await rows("SELECT IS_USED_LOCK(?) AS thread", [id]);
        await rows("KILL ?", [thread]);
        isKilled = true;
        await run(insert(`${id} lost too`), tx);
      };
      await rolledBack(() => assert.rejects(begin(work)));
      await rolledBack(async () => {
        await eventually(() => run(insert(`${id} undone`)));
        assert.deepEqual(await emails(id), [`${id} undone`]);
      });
      assert.ok(isKilled);
      await awaitEmails(id, []);
    });

    test("messages are part of a global transaction", async (t) => {
      const { db, begin } = await open(t, 1);
      const id = randomUUID();
      const outbox = async () =>
        (await rows("SELECT 1 FROM accede_outbox WHERE topic = ?", [id])).length;
      const body = Buffer.alloc(65_536, 0xfe);
      await rolledBack(async () => {
        await begin(async (tx) => (await record(tx, id, "s")) && publish(tx, id, body));
        assert.equal(await outbox(), 1);
        await assert.rejects(publish(db, id, ""), /not in a transaction/);
      });
      await eventually(async () => assert.equal(await outbox(), 0));
      const recordPlainly = () => retry(() => begin((tx) => record(tx, id, "s")));
      assert.deepEqual([await recordPlainly(), await recordPlainly()], [true, false]);
    });

    test("a key's result commits and rolls back with the work", async (t) => {
      const { db, run } = await open(t, 2);
      const id = randomUUID();
      const result = { text: "é😀".repeat(10_000) };
      let runs = 0;
      const work = async () => (await run(insert(`${id} ${++runs}`)), result);
      // Inside another transaction, only the database can remember the key.
      const keyed = (request) => transaction("keyed", work, { key: id, request, database: db });
      await rolledBack(keyed.bind(undefined, 1));
      const [stored, decided] = [gate(), gate()];
      const first = transaction("test", () =>
        keyed(1)
          .then(stored.open)
          .then(() => decided),
      );
      await Promise.race([stored, first]);
      const repeat = transaction("test", () => keyed(1));
      decided.open();
      assert.deepEqual((await Promise.all([first, repeat]))[1], result);
      await assert.rejects(transaction("test", keyed.bind(undefined, 2)), {
        name: "KeyReusedError",
      });
      assert.deepEqual(await emails(id), [`${id} 2`]);
    });
  });
}

test("Kysely's messages are part of a global transaction, on both databases", async (t) => {
  for (const [Dialect, ...pools] of [
    [MysqlDialect, newPool(t).pool, direct.pool],
    [PostgresDialect, newPgPool(t), directPg],
  ]) {
    const [db, unhooked] = pools.map((pool) => new Kysely({ dialect: new Dialect({ pool }) }));
    const id = randomUUID();
    const outbox = unhooked.selectFrom("accede_outbox").select("body").where("topic", "=", id);
    const send = (trx) => publish(trx, id, "text");
    await rolledBack(async () => {
      const ended = await db.transaction().execute(async (trx) => {
        assert.deepEqual([await record(trx, id, "s"), await record(trx, id, "s")], [true, false]);
        await send(trx);
        return trx;
      });
      await assert.rejects(send(ended), /not in a transaction|already committed/);
      await assert.rejects(send(db), /pass the trx/);
      await assert.rejects(unhooked.transaction().execute(send), /cannot join/);
      assert.deepEqual(await outbox.execute(), [{ body: Buffer.from("text") }]);
    });
    await eventually(async () => assert.deepEqual(await outbox.execute(), []));
  }
});
