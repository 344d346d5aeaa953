import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";

import {
  Actions,
  local,
  lock,
  outcome,
  retry,
  runSaga,
  transaction,
  withXid,
} from "accede";

import { actions, BASE, OTHER_SECRET, recorded, SECRETS } from "./callbacks.js";
import {
  awaitEmails,
  detached,
  eventually,
  gate,
  INSERT,
  newPool,
  rolledBack,
  serve,
  STILL_RUNNING,
} from "./support.js";

const awaitOrder = (action, order) => eventually(() => assert.equal(action.order(), order));

/** Expects the call to fail, and the transaction to roll back although the error is caught. */
function failsAndRollsBack(call, error, coordinator = { transaction }) {
  const work = () => assert.rejects(call, error);
  return assert.rejects(coordinator.transaction("test", work, { undoWaitMs: 0 }), {
    name: "RolledBackError",
  });
}

test("the handlers of an action run inside local", async (t) => {
  const [pool, prefix] = [newPool(t), randomUUID()];
  const write = (what) => async () => void (await pool.query(INSERT, [`${prefix} ${what}`]));
  await rolledBack(recorded({ run: write("run"), cancel: write("cancel") }));
  await awaitEmails(prefix, [`${prefix} run`, `${prefix} cancel`]);
});

test("an action without an input, a result or a confirm commits", async () => {
  const action = recorded({ run() {} });
  assert.equal(await transaction("test", () => action()), undefined);
  assert.deepEqual([action.order(), action.seen[0].input], ["run", null]);
});

test("an unawaited action rolls its transaction back", async () => {
  const [started, finish] = [gate(), gate()];
  const action = recorded({ run: () => (started.open(), finish) });
  let call;
  const work = () => ((call = action()), started);
  await assert.rejects(transaction("test", work, { undoWaitMs: 0 }), STILL_RUNNING);
  finish.open();
  await assert.rejects(call, { name: "ActionError" });
  await awaitOrder(action, "run,cancel");
});

test("retry does not repeat a saga that has committed", async () => {
  const [book, conflict] = [recorded(), Object.assign(new Error("conflict"), { code: "40001" })];
  const attempt = () => runSaga("trip", [book.step()]).then(() => Promise.reject(conflict));
  await assert.rejects(retry(attempt), conflict);
  assert.equal(book.order(), "run");
});

test("retry does not confirm an action twice that has begun beside or after the conflict", async () => {
  const conflict = () => Promise.reject(Object.assign(new Error("conflict"), { code: "40001" }));
  for (const isLate of [false, true]) {
    const [charge, repeated, calls] = [recorded({ confirm() {} }), gate(), []];
    const attempt = () => {
      const isFirst = calls.length === 0;
      if (!isFirst) repeated.open();
      calls.push(isFirst && isLate ? repeated.then(() => charge()) : charge());
      return Promise.all([...calls, isFirst && conflict()]);
    };
    const work = () => Promise.allSettled([retry(attempt)]).then(() => Promise.allSettled(calls));
    await assert.rejects(transaction("test", work), { message: /move that out of retry/ });
  }
});

test("an action outside an open transaction does not run", async () => {
  const action = recorded();
  const outside = { name: "ActionError", message: /needs a global transaction/ };
  await assert.rejects(action(), outside);
  await transaction("test", () => assert.rejects(local(action), outside));
  await assert.rejects(detached(action), { name: "ActionError", message: /has outlived/ });
  const ended = await transaction("test", (xid) => xid);
  await assert.rejects(withXid(ended, action), { name: "ActionError", message: /did not run/ });
  assert.deepEqual([action.order(), await outcome(ended)], ["", "committed"]);
});

test("an input that would not survive JSON is refused before the run", async () => {
  const action = recorded({ run() {} });
  const cycle = { list: [] };
  cycle.list.push(cycle);
  for (const [input, why] of [
    [NaN, "it is NaN"],
    [{ cents: 1n }, "its field cents is a bigint"],
    [cycle, "its field list.0 is a cycle"],
    [new Map(), "an instance of Map"],
    [{ at: new Date() }, "an instance of Date"],
    [Buffer.from("a"), "an instance of Buffer"],
    [{ id: JSON.rawJSON("9007199254740993") }, "its field id is a result of JSON.rawJSON"],
    [[undefined], "its field 0 is undefined"],
    [{ toJSON() {} }, "is a function"],
    ["\ud800", "lone surrogate"],
    [{ "\ud800": 1 }, "lone surrogate"],
    [JSON.parse("[".repeat(200) + "]".repeat(200)), "100 levels"],
    ["é".repeat(32767) + "a", "65537 bytes, over the limit 65536"],
  ]) {
    const message = new RegExp(`input of the action "${action.id}".*${why}.*; (convert|store)`);
    await failsAndRollsBack(() => action(input), { name: "ActionError", message });
  }
  assert.equal(action.order(), "");
  await rolledBack(() => action("é".repeat(32767)));
  assert.equal(action.seen[1].input.length, 32767);
});

test("an unusable result fails the action, which is canceled", async () => {
  const action = recorded({ run: () => new Date() });
  await failsAndRollsBack(action, { name: "ActionError", message: /the result of the action/ });
  await awaitOrder(action, "run,cancel");
});

test("a URL that is not allowed, or another secret, is refused before the run", async (t) => {
  const elsewhere = await serve(t, () => assert.fail("the coordinator called it"));
  for (const [url, secret, message] of [
    [elsewhere, SECRETS, /saga.callbacks/],
    [BASE, OTHER_SECRET, /secret/],
  ]) {
    const action = recorded({}, new Actions(url, { secret }));
    await failsAndRollsBack(action, { name: "ActionError", message });
    assert.equal(action.order(), "");
  }
  const rotating = new Actions(BASE, { secret: [OTHER_SECRET, SECRETS[1]] });
  await transaction("test", () => recorded({}, rotating)());
});

test("a confirm that resolves to an error response is retried", async () => {
  const statuses = [500, 200];
  const charge = recorded({ confirm: () => new Response(null, { status: statuses.shift() }) });
  await transaction("test", () => charge());
  await awaitOrder(charge, "run,confirm,confirm");
});

test("a second argument is refused, except for the ones that map adds", async () => {
  const action = recorded();
  await failsAndRollsBack(() => action(4200, "eur"), /takes one input/);
  assert.deepEqual(await transaction("test", () => Promise.all([1, 2].map(action))), [1, 2]);
});

test("misspelled options are refused", async () => {
  const never = () => assert.fail("the work ran");
  for (const call of [
    () => actions.define("a", { run() {}, commit() {}, cancel() {} }),
    () => actions.define("a", { run() {}, cancel() {}, timeout: 5 }),
    () => transaction("test", never, { idempotencyKey: "k" }),
    () => lock("a", never, { term: 5 }),
    () => runSaga("trip", [recorded().step()], { key: "k" }),
    () => recorded().step(1, { retryForward: true }),
  ]) {
    await assert.rejects(async () => call(), { name: "TypeError", message: /has no option/ });
  }
  await transaction("test", () => {}, { fromSharedSettings: true });
});

test("bad definitions are refused at once", () => {
  const handlers = { run() {}, cancel() {} };
  for (const name of ["", ".a", "a..b", "a/b", "a#b", "a\n", "a".repeat(101), undefined]) {
    assert.throws(() => actions.define(name, handlers), /is not an action's name/);
  }
  for (const [given, message] of [
    [undefined, /needs run/],
    [{ run() {} }, /needs cancel/],
    [{ ...handlers, confirm: "capture" }, /needs confirm/],
    [{ ...handlers, run: (call, a, b) => a + b }, /as one object/],
    [{ ...handlers, timeoutMs: 0 }, /timeoutMs is 0/],
  ]) {
    assert.throws(() => actions.define("a", given), message);
  }
  assert.throws(() => actions.define(recorded().id, handlers), /already defined/);
  for (const url of [undefined, "undefined/accede", "ftp://a", "http://a?b", "http://u:p@a/"]) {
    assert.throws(() => new Actions(url, { secret: SECRETS }), /URL of the actions is invalid/);
  }
  for (const options of [undefined, {}, { secret: "hunter2" }]) {
    assert.throws(() => new Actions(BASE, options), /secret/);
  }
});
