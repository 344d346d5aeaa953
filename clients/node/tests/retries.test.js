// Retries of a whole global transaction.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";

import {
  afterCommit,
  afterRollback,
  Coordinator,
  OutcomeUnknownError,
  rollBackOnly,
  transaction,
} from "accede";

import { CONFLICT, emails, INSERT, locally, newPool, relay, warning } from "./support.js";

const deadlock = Object.assign(new Error("deadlock detected"), { code: "40P01" });

/** Resolves to the number of runs, and the error after the last. */
async function failing(work, options, coordinator = { transaction }) {
  let runs = 0;
  const counted = (xid) => (runs++, work(xid));
  const error = await coordinator.transaction("test", counted, options).then(assert.fail, (e) => e);
  return [runs, error];
}

const sayingRetryable = (method, response, body) =>
  response.end(JSON.stringify({ ...JSON.parse(body), retryable: method !== "Begin" }));

test("each attempt is a transaction of its own", async (t) => {
  const [pool, id, xids, hooks] = [newPool(t), randomUUID(), [], []];
  const work = async (xid) => {
    xids.push(xid);
    await afterCommit(() => hooks.push(`commit ${xid}`));
    afterRollback(() => hooks.push(`rollback ${xid}`));
    await pool.query(INSERT, [id + xid]);
    if (xids.length < 3) await locally(pool, (client) => client.query(CONFLICT));
    return xid;
  };
  assert.equal(await transaction("test", work, { retries: 2 }), xids[2]);
  assert.deepEqual(hooks, [`rollback ${xids[0]}`, `rollback ${xids[1]}`, `commit ${xids[2]}`]);
  assert.deepEqual(await emails(id), [id + xids[2]]);
});

test("only a conflict is retried, and the last one is thrown", async () => {
  const other = new Error("sold out");
  assert.deepEqual(await failing(() => Promise.reject(deadlock), { retries: 2 }), [3, deadlock]);
  assert.deepEqual(await failing(() => Promise.reject(deadlock)), [1, deadlock]);
  assert.deepEqual(await failing(() => Promise.reject(other), { retries: 2 }), [1, other]);
  await assert.rejects(transaction("test", assert.fail, { retries: -1 }), RangeError);
});

test("a rollback that the coordinator calls retryable is retried", async (t) => {
  const coordinator = new Coordinator({ addresses: await relay(t, sayingRetryable) });
  for (const work of [(xid) => new Coordinator().rollBack(xid), () => rollBackOnly()]) {
    const [runs, error] = await failing(work, { retries: 1 }, coordinator);
    assert.deepEqual([runs, error.name, error.retryable], [2, "RolledBackError", true]);
  }
});

test("nothing is retried without a certain rollback of its own", async (t) => {
  const addresses = await relay(t, (method, response) => method !== "Begin" && response.destroy());
  const unconfirmed = new Coordinator({ addresses, retryForMs: 1000 });
  const conflict = () => Promise.reject(deadlock);
  const runsOf = async (...args) => (await failing(...args))[0];
  const both = [conflict, () => {}].map((work) => runsOf(work, { retries: 2 }, unconfirmed));
  assert.deepEqual(await Promise.all(both), [1, 1]);
  let joined;
  const outer = transaction("outer", async () => (joined = await runsOf(conflict, { retries: 2 })));
  await assert.rejects(outer, { name: "RolledBackError" });
  assert.equal(joined, 1);
});

test("an enclosing local transaction prevents a retry, and so does a signal", async (t) => {
  const warned = warning(/is not retried/);
  await locally(newPool(t), async (client) => {
    const work = () => client.query("SELECT 1").then(() => Promise.reject(deadlock));
    assert.deepEqual(await failing(work, { retries: 2 }), [1, deadlock]);
  });
  await warned;
  const controller = new AbortController();
  const aborting = () => (afterRollback(() => controller.abort()), Promise.reject(deadlock));
  const [runs, error] = await failing(aborting, { retries: 2, signal: controller.signal });
  assert.deepEqual([runs, error.name], [1, "AbortError"]);
});

test("nothing is retried unless its undo has ended", async (t) => {
  for (const status of ["STATUS_STUCK", "STATUS_ROLLING_BACK"]) {
    const addresses = await relay(t, (_, response, body) =>
      response.end(JSON.stringify({ ...JSON.parse(body), status })),
    );
    for (const undoWaitMs of [0, 50]) {
      const [options, coordinator] = [{ retries: 2, undoWaitMs }, new Coordinator({ addresses })];
      const result = await failing(() => Promise.reject(deadlock), options, coordinator);
      assert.deepEqual(result, [1, deadlock]);
    }
  }
});

test("the attempt's own open local transaction prevents a retry", async (t) => {
  const client = await newPool(t).connect();
  const work = () => client.query("BEGIN").then(() => Promise.reject(deadlock));
  const result = await failing(work, { retries: 2 });
  await client.query("ROLLBACK");
  client.release();
  assert.deepEqual(result, [1, deadlock]);
});

test("an unknown outcome among the causes prevents a retry", async () => {
  const cause = new AggregateError([deadlock, new OutcomeUnknownError("7", new Error("lost"))]);
  const error = new Error("the order failed", { cause });
  assert.deepEqual(await failing(() => Promise.reject(error), { retries: 2 }), [1, error]);
});
