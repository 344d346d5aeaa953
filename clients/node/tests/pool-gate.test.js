// Each library's rush is in libraries.test.js and mysql-libraries.test.js.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";

import { Coordinator, transaction } from "accede";

import { occupyGate } from "./rush.js";
import { barrier, eventually, gate, newPool, relay, serveJoined, warning, XID } from "./support.js";

test("tx why names a wait at the gate, which ends at the deadline", async (t) => {
  const pool = newPool(t, { max: 3 });
  const read = () => pool.query("SELECT 1");
  const { coordinator, leave } = await occupyGate(t, read);
  await assert.rejects(
    coordinator.transaction("late", read, { timeoutMs: 100, undoWaitMs: 0 }),
    /transaction (\w+) for one of the 3 connections of pg.Pool .* timed out; run `accede tx why \1`/,
  );
  const begun = gate();
  const waiter = coordinator.transaction("waiter", (xid) => (begun.open(xid), read()));
  const why = ["tx", "why", await begun];
  await eventually(async () => {
    const { stdout } = await promisify(execFile)(process.env.ACCEDE_TEST_DAEMON, why);
    assert.match(stdout, /pg\.Pool\s+of\s+process/);
  });
  await read();
  await Promise.all([leave(), waiter]);
});

test("uncontended transactions get past the limit, also if the reports fail", async (t) => {
  const pool = newPool(t, { max: 3 });
  const addresses = await relay(t, (method, response) => method === "Report" && response.end());
  const warned = warning(/wait for pg.Pool .* check ACCEDE_COORDINATOR/);
  for (const coordinator of [new Coordinator(), new Coordinator({ addresses })]) {
    const together = barrier(2);
    const order = () => coordinator.transaction("test", () => pool.query("SELECT 1").then(together));
    await Promise.all([order(), order()]);
  }
  await warned;
});

test("abandoned requests, failed checkouts and lost connections leave the gate", async (t) => {
  let isDown = true;
  const pool = newPool(t, { max: 3, verify: (_, done) => done(isDown && new Error("down")) });
  const { coordinator, leave } = await occupyGate(t, async () => {
    for (const ask of [() => pool.connect(), () => pool.query("SELECT 1")])
      for (let count = 0; count < 2; count++) await assert.rejects(ask(), /down/);
    isDown = false;
    for (let count = 0; count < 2; count++) (await pool.connect()).release(true);
    return pool.connect();
  });
  const leaked = await leave();
  const url = await serveJoined(t, (request) =>
    pool.query("SELECT 1").then(() => request.socket.destroy()),
  );
  await assert.rejects(fetch(url, { headers: { "x-accede-xid": XID } }));
  await coordinator.transaction("test", () => pool.query("SELECT 1")).finally(leaked.release);
});

test("a transaction that needs the whole pool gets it in the end", async (t) => {
  const pool = newPool(t, { max: 3 });
  const now = performance.now.bind(performance);
  await transaction("test", async () => {
    const clients = Promise.all([1, 2, 3].map(() => pool.connect()));
    t.mock.method(performance, "now", () => now() + 2000);
    for (const client of await clients) client.release();
  });
});
