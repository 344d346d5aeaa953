import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { test } from "node:test";

import { Coordinator, lock, transaction } from "accede";

import { gate, newPool, relay, serve } from "./support.js";

const LOST = { name: "LockLostError" };
const never = () => assert.fail("the work ran");

/** Holds a lock in the background until `release` is awaited. */
async function hold(name, options, coordinator = { lock }) {
  const [held, finish] = [gate(), gate()];
  const ended = coordinator.lock(name, (it) => (held.open(it), finish), options);
  return { ...(await Promise.race([held, ended])), release: () => (finish.open(), ended) };
}

/** A coordinator whose `revoke` takes away the first lock that it has granted. */
async function revocable(t) {
  let id;
  const addresses = await relay(t, (_, __, body) => void (id ??= JSON.parse(body).lock));
  const revoke = () => new Coordinator().rollBack(BigInt(id).toString(16).padStart(16, "0"));
  return Object.assign(new Coordinator({ addresses }), { revoke });
}

test("a wait that is longer than the coordinator allows rejoins the queue", async (t) => {
  const waits = [];
  const addresses = await serve(t, async (request, response) => {
    const { wait_ms, ...fields } = JSON.parse(Buffer.concat(await request.toArray()));
    const isFirst = wait_ms !== undefined && waits.push(wait_ms) === 1;
    const passed = await fetch(process.env.ACCEDE_COORDINATOR + request.url, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ ...fields, wait_ms: isFirst ? 1 : wait_ms }),
    });
    if (isFirst) await first.release();
    response.writeHead(passed.status).end(await passed.text());
  });
  const name = randomUUID();
  const first = await hold(name);
  await new Coordinator({ addresses }).lock(name, () => {}, { waitMs: 3_600_000 });
  assert.deepEqual(waits, [600_000, 600_000]);
});

test("a refused renewal aborts the signals, and the work's own error wins", async (t) => {
  const coordinator = await revocable(t);
  const inner = async ({ signal }) => {
    await Promise.all([once(signal, "abort"), coordinator.revoke()]);
    assert.equal(signal.reason.name, LOST.name);
    throw new Error("mine");
  };
  const work = () => lock(randomUUID(), inner);
  await assert.rejects(coordinator.lock(randomUUID(), work, { termMs: 900 }), /mine/);
});

test("a lock is lost if the event loop is blocked for its term", async () => {
  const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 300);
  await assert.rejects(lock(randomUUID(), block, { termMs: 300 }), LOST);
});

test("a task that outlives its lock can take a new one, but begins no transaction", async () => {
  const ended = gate();
  const later = async () => {
    await assert.rejects(transaction("test", never), { name: "BeginError", message: /outlived/ });
    await lock(randomUUID(), () => transaction("test", () => {}));
  };
  const [task] = await lock(randomUUID(), () => [ended.then(later)]);
  ended.open();
  await task;
});

test("a pool's callback runs under the lock of its caller", async (t) => {
  const pool = newPool(t, { max: 1 });
  await lock(randomUUID(), () => pool.query("SELECT"));
  const client = await pool.connect();
  const called = new Promise((resolve) => {
    pool.query("SELECT", () => resolve(transaction("test", () => {})));
  });
  await lock(randomUUID(), () => client.release());
  await called;
});

test("bad arguments are refused", async () => {
  await assert.rejects(lock("", never), /lock's name/);
  await assert.rejects(lock("a"), /must be a function/);
  await assert.rejects(lock("a", never, { termMs: 0 }), RangeError);
  await assert.rejects(lock("a", never, { permits: -1 }), { message: /cannot take the lock "a"/ });
});
