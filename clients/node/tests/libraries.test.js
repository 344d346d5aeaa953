import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { before, describe, test } from "node:test";

import { middleware, publish, record, retry, transaction } from "accede";
import express from "express";

import { LIBRARIES } from "./libraries.js";
import { checkRush } from "./rush.js";
import {
  checkXidsStayApart,
  direct,
  emails,
  eventually,
  fetchAndCommit,
  gate,
  installCommitFaults,
  rolledBack,
  serve,
  STILL_OPEN,
  STILL_RUNNING,
} from "./support.js";

const insert = (email) => `INSERT INTO customer (email) VALUES ('${email}')`;

before(installCommitFaults);

/** Commits as soon as the handler's status arrives, and resolves to that status. */
async function statusOf(t, handler) {
  const app = express().use(middleware()).get("/", handler);
  // It ignores an error after the response, as many applications do.
  app.use((error, _request, response, next) => response.headersSent || next(error));
  const url = await serve(t, app);
  return (await fetchAndCommit(url)).status;
}

for (const [name, open] of Object.entries(LIBRARIES)) {
  describe(name, () => {
    test("XIDs stay apart", async (t) => {
      const { run, begin } = await open(t, 2);
      await checkXidsStayApart([
        (email) => run(insert(email)),
        (email) => begin((tx) => run(insert(email), tx)),
      ]);
    });

    // Drizzle has no pool of its own.
    if (!name.startsWith("Drizzle"))
      test("a rush for one row goes through", async (t) =>
        checkRush(t, await open(t, 3), "customer"));

    test("a response inside a local transaction depends on how that ends", async (t) => {
      const { run, begin } = await open(t, 2);
      const id = randomUUID();
      const respondInside = (statement, after = () => {}) =>
        statusOf(t, (_, response) => {
          const work = async (tx) => {
            await run(statement, tx);
            response.json({});
            await after(tx);
          };
          return begin(work).catch(() => {});
        });
      assert.equal(await respondInside(insert(`${id} slow`)), 200);
      assert.equal(await respondInside("SELECT 1", (tx) => run(insert(`${id} later`), tx)), 200);
      assert.equal(await respondInside(insert(`${id} bad`)), 424);
      assert.equal(await respondInside(insert(`${id} undone`), assert.fail), 424);
      assert.deepEqual(await emails(id), [`${id} later`, `${id} slow`]);
    });

    test("a response waits for unawaited work that has no connection yet", async (t) => {
      const { run, begin } = await open(t, 1);
      const id = randomUUID();
      const [taken, responded] = [gate(), gate()];
      const occupant = begin(async (tx) => {
        taken.open();
        await responded;
        await run("SELECT 1 FROM pg_sleep(0.1)", tx);
      });
      await taken;
      const status = await statusOf(t, (_, response) => {
        void run(insert(`${id} alone`)).then(() => begin((tx) => run(insert(`${id} slow`), tx)));
        response.json({});
        responded.open();
      });
      await occupant;
      assert.deepEqual([status, await emails(id)], [200, [`${id} alone`, `${id} slow`]]);
    });

    test("pending work rolls back, and an enclosing read does not", async (t) => {
      const { run, begin } = await open(t, 1);
      const id = randomUUID();
      let unawaited;
      const early = transaction("test", () => void (unawaited = run(insert(id)).catch(() => {})));
      await assert.rejects(early, STILL_RUNNING);
      await unawaited;
      const enclosed = (text) => begin((tx) => transaction("test", () => run(text, tx)));
      await assert.rejects(enclosed(insert(id)), STILL_OPEN);
      await enclosed("SELECT 1");
      await eventually(async () => assert.deepEqual(await emails(id), []));
    });

    test("retry finds a conflict in the library's errors", async (t) => {
      const { run, begin } = await open(t, 1);
      const raise = (condition) => `DO $$ BEGIN RAISE ${condition}; END $$`;
      const attempts = [
        () => run(raise("serialization_failure")),
        () => begin((tx) => run(raise("deadlock_detected"), tx)),
        () => "done",
      ];
      assert.equal(await retry(() => attempts.shift()()), "done");
    });

    test("messages are part of a global transaction", async (t) => {
      const { begin } = await open(t, 1);
      const id = randomUUID();
      const outbox = async () =>
        (await direct.query("SELECT FROM accede_outbox WHERE topic = $1", [id])).rowCount;
      await rolledBack(async () => {
        await begin(async (tx) => (await record(tx, id, "s")) && publish(tx, id, "text"));
        assert.equal(await outbox(), 1);
      });
      await eventually(async () => assert.equal(await outbox(), 0));
      const recordPlainly = () => retry(() => begin((tx) => record(tx, id, "s")));
      assert.deepEqual([await recordPlainly(), await recordPlainly()], [true, false]);
    });
  });
}
