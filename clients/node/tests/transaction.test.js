import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

import { currentXid, outcome, RolledBackError, transaction, withoutXid, withXid } from "accede";

import { eventually, rolledBack, XID } from "./support.js";

const accede = (...args) => execFileSync(process.env.ACCEDE_TEST_DAEMON, args).toString();

test("success commits, and returns the work's value", async () => {
  const xid = await transaction("test", async (given) => {
    assert.equal(await outcome(given), "active");
    return currentXid();
  });
  assert.equal(await outcome(xid), "committed");
  assert.equal(currentXid(), undefined);
});

test("whatever is thrown rolls back and is rethrown", async () => {
  for (const [thrown, reason] of [
    [new Error("sold out:\n\tapples"), "sold out: apples"],
    [new Error(`x${"€".repeat(9999)}`), "x€€"],
    ["half of \ud83d a pair", "half of"],
    [undefined, "undefined"],
    [Object.create(null), "no text"],
  ]) {
    let xid;
    const attempt = transaction("test", (given) => {
      xid = given;
      throw thrown;
    });
    await attempt.then(assert.fail, (error) => assert.equal(error, thrown));
    assert.equal(await outcome(xid), "rolled-back");
    assert.ok(accede("tx", "why", xid).includes(reason), reason);
  }
});

test("a nested transaction joins, and the outer one decides", async () => {
  let inner;
  await rolledBack(async (xid) => {
    inner = await transaction("inner", currentXid);
    assert.equal(inner, xid);
  });
  assert.equal(await outcome(inner), "rolled-back");
  await transaction("outer", () => assert.rejects(transaction("inner", () => assert.fail())));
});

test("a timeout is a rollback with its reason", async () => {
  const slow = (xid) => eventually(async () => assert.equal(await outcome(xid), "rolled-back"));
  const attempt = transaction("test", slow, { timeoutMs: 20 });
  await assert.rejects(attempt, RolledBackError);
  await assert.rejects(attempt, { reason: "TIMED_OUT", message: /timed out/, xid: /^\w{16}$/ });
});

test("a rollback by someone else is reported", async () => {
  const attempt = transaction("test", (xid) => accede("tx", "rollback", xid));
  await assert.rejects(attempt, { name: "RolledBackError", reason: "REQUESTED" });
});

test("an abort rolls back without waiting for the work", async () => {
  const controller = new AbortController();
  const { signal } = controller;
  let xid;
  const endless = (given) => {
    xid = given;
    controller.abort();
    return new Promise(() => {});
  };
  await assert.rejects(transaction("test", endless, { signal }), { name: "AbortError" });
  assert.equal(await outcome(xid), "rolled-back");
  await assert.rejects(transaction("test", assert.fail, { signal }), { name: "AbortError" });
});

test("invalid arguments are refused before the work runs", async () => {
  for (const name of ["", "x".repeat(129), "a\nb", undefined]) {
    await assert.rejects(transaction(name, assert.fail), /name must be/);
  }
  for (const timeoutMs of [0, -1, NaN, Infinity, "5"]) {
    await assert.rejects(transaction("test", assert.fail, { timeoutMs }), RangeError);
  }
  await assert.rejects(transaction("test", Promise.resolve()), /must be a function/);
  for (const xid of [`${XID}\n`, "'", "", undefined]) {
    await assert.rejects(withXid(xid, assert.fail), /is not an XID/);
  }
});

test("withXid and withoutXid nest", async () => {
  const seen = await withXid(XID, async () => [await withoutXid(currentXid), currentXid()]);
  assert.deepEqual(seen, [undefined, XID]);
});
