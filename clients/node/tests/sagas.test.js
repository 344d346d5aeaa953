import assert from "node:assert/strict";
import { test } from "node:test";

import { Coordinator, remoteStep, runSaga } from "accede";

import { BASE, recorded } from "./callbacks.js";
import { relay, serve } from "./support.js";

test("a remote step runs an action by its URL and name", async () => {
  const { id } = recorded();
  assert.deepEqual(await runSaga("trip", [remoteStep(BASE, id, 7)]), { [id]: 7 });
});

test("a saga whose responses are all lost has an unknown outcome", async (t) => {
  const fault = (method, response) => method === "StartSaga" && response.destroy();
  const coordinator = new Coordinator({ addresses: await relay(t, fault), retryForMs: 2000 });
  const saga = coordinator.runSaga("trip", [recorded().step()], { timeoutMs: 200 });
  await assert.rejects(saga, { name: "OutcomeUnknownError" });
});

test("a bad plan is refused, and no step runs", async (t) => {
  const elsewhere = await serve(t, () => assert.fail("the coordinator called it"));
  const book = recorded();
  for (const [plan, message] of [
    [() => [book.step(1n)], /is a bigint/],
    [() => [recorded({ confirm() {} }).step()], /has a confirm/],
    [() => [book.step(1), remoteStep(elsewhere, "room.book")], /was refused/],
  ]) {
    await assert.rejects(async () => runSaga("trip", plan()), { name: "ActionError", message });
  }
  for (const steps of [[], [book], undefined]) {
    await assert.rejects(runSaga("trip", steps), /needs an array of steps/);
  }
  assert.throws(() => book.step(1, { attempts: 0 }), RangeError);
  assert.equal(book.order(), "");
});
