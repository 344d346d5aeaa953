// Each library's rush is in libraries.test.js and mysql-libraries.test.js.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";
import { promisify } from "node:util";

import { Coordinator, transaction } from "accede";

import { occupyGate } from "./rush.js";
import {
  barrier,
  eventually,
  gate,
  joining,
  locally,
  newPool,
  relay,
  serveJoined,
  warning,
  XID,
} from "./support.js";

// The package does not export its rules.
const { PoolQueue } = createRequire(import.meta.resolve("accede"))("./databases/pools/queue.js");
const EVENTS = readFileSync(new URL("gate-events.txt", import.meta.url), "utf8");

const numbersIn = (text) =>
  [...text.matchAll(/(\d+)(?:-(\d+))?/g)].flatMap(([, first, last = first]) =>
    Array.from({ length: last - first + 1 }, (_, offset) => Number(first) + offset),
  );
const xidOf = (number) => String(number).padStart(16, "0");

/** Returns a function that plays an event, and returns the transactions that pass. */
function replay(size) {
  let now = 0;
  const queue = new PoolQueue(size, () => now);
  const [scopes, inUse, passed] = [{}, {}, []];
  const ask = (origin) => (number) => {
    const scope = (scopes[number] ??= { xid: xidOf(number), origin });
    const onPass = () => ((inUse[number] ??= []).push(checkout), passed.push(number));
    const checkout = { scope, onPass };
    queue.add(checkout);
  };
  const answer = (holders, isContended) => {
    now += 25;
    queue.followAdvice(holders.map(xidOf), isContended);
  };
  const verbs = {
    enter: ask("transaction"),
    call: ask("request"),
    return: (number) => queue.remove(inUse[number].shift()),
    end: (number) => queue.endScope(scopes[number]),
    calm: (count) => Array.from({ length: count }, () => answer([], false)),
    pause: (ms) => (now += ms),
  };
  return (verb, numbers) => {
    if (verb === "contended") answer(numbers, true);
    else for (const number of numbers) verbs[verb](number);
    return passed.splice(0).sort((a, b) => a - b);
  };
}

for (const [, size, title, events] of EVENTS.matchAll(/^pool (\d+): (.*)\n((?:.+\n)+)/gm)) {
  test(`the shared events: ${title}`, () => {
    const play = replay(Number(size));
    for (const line of events.trim().split("\n")) {
      const [event, expected] = line.split("=>");
      assert.deepEqual(play(event.split(" ")[0], numbersIn(event)), numbersIn(expected), line);
    }
  });
}

test("orders that share no row get the whole pool", async (t) => {
  // So that no waiter passes merely because the gate has stalled.
  const now = performance.now();
  t.mock.method(performance, "now", () => now);
  const [pool, asked, together] = [newPool(t, { max: 3 }), barrier(5), barrier(3)];
  let passed = 0;
  const order = () => {
    const haveAllAsked = asked();
    return locally(pool, () => (++passed <= 2 ? haveAllAsked : together()));
  };
  await Promise.all(Array.from({ length: 5 }, () => transaction("test", order)));
});

test("ACCEDE_POOL_GATE=off removes the gate, and an unknown value does not", async (t) => {
  t.after(() => delete process.env.ACCEDE_POOL_GATE);
  const contended = (method, response) => method === "Report" && response.end('{"contended":true}');
  const coordinator = new Coordinator({ addresses: await relay(t, contended) });
  process.env.ACCEDE_POOL_GATE = "off";
  const [ungated, together] = [newPool(t, { max: 3 }), barrier(3)];
  const order = () => coordinator.transaction("test", () => locally(ungated, together));
  await Promise.all([order(), order(), order()]);
  process.env.ACCEDE_POOL_GATE = "no";
  const [pool, warned] = [newPool(t, { max: 3 }), warning(/ACCEDE_POOL_GATE is "no"/)];
  const occupied = await occupyGate(t, () => pool.query("SELECT 1"));
  const waiter = occupied.coordinator.transaction("waiter", () => pool.query("SELECT 1"));
  await Promise.all([warned, occupied.reported]);
  await Promise.all([occupied.leave(), waiter]);
});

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
  await assert.rejects(fetch(url, { headers: joining(XID) }));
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
