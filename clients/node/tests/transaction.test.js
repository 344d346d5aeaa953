import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

import {
  afterCommit,
  Coordinator,
  currentXid,
  local,
  outcome,
  retry,
  rollBackOnly,
  RolledBackError,
  transaction,
  withoutXid,
  withXid,
  xidHeaders,
} from "accede";

import {
  CONNECTION_FAILED,
  emails,
  eventually,
  gate,
  INSERT,
  newPool,
  rolledBack,
  STILL_RUNNING,
  warning,
  XID,
} from "./support.js";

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
});

test("a timeout is a rollback with its reason", async () => {
  const slow = (xid) => eventually(async () => assert.equal(await outcome(xid), "rolled-back"));
  const attempt = transaction("test", slow, { timeoutMs: 20 });
  await assert.rejects(attempt, RolledBackError);
  await assert.rejects(attempt, { reason: "TIMED_OUT", message: /timed out/, xid: /^\w{16}$/ });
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

test("withXid, withoutXid and local nest", async () => {
  const seen = await withXid(XID, async () => [await withoutXid(currentXid), currentXid()]);
  assert.deepEqual(seen, [undefined, XID]);
  assert.deepEqual(await withXid(XID, () => local(xidHeaders)), {});
});

test("the first reason for a rollback counts, and a late one warns", async () => {
  const attempt = transaction("test", () => {
    rollBackOnly("first");
    rollBackOnly("second");
  });
  await assert.rejects(attempt, { code: "REQUESTED", reason: "REQUESTED", detail: "first" });
  const [ended, warned] = [gate(), warning(/too late.*an afterthought/)];
  await transaction("test", () => void ended.then(() => rollBackOnly("an afterthought")));
  ended.open();
  await warned;
  assert.throws(rollBackOnly, /needs a global transaction/);
  await assert.rejects(local(rollBackOnly), /needs a global transaction/);
});

test("rollBackOnly inside withXid reaches the transaction's owner", async () => {
  const elsewhere = (xid) => withoutXid(() => withXid(xid, () => rollBackOnly("worker")));
  const attempt = transaction("test", (xid) => assert.rejects(elsewhere(xid), RolledBackError));
  await assert.rejects(attempt, { code: "REQUESTED", detail: /worker/ });
});

test("the client's rollBack can wait for the undo", async (t) => {
  const pool = newPool(t);
  const attempt = transaction("test", async (xid) => {
    await pool.query(INSERT, ["awaited undo"]);
    const options = { reason: "by hand", undoWaitMs: 60_000 };
    assert.equal(await new Coordinator().rollBack(xid, options), "rolled-back");
    assert.deepEqual(await emails("awaited undo"), []);
  });
  await assert.rejects(attempt, { detail: /by hand/ });
});

test("retry stops at the deadline, and once the transaction must roll back", async () => {
  const conflict = new Error("wrapped", { cause: new AggregateError([{ code: "40P01" }]) });
  const endless = () => retry(() => Promise.reject(conflict));
  await assert.rejects(transaction("test", endless, { timeoutMs: 300 }), conflict);
  let attempts = 0;
  const doomed = () => {
    if (++attempts === 3) rollBackOnly();
    throw conflict;
  };
  await assert.rejects(
    transaction("test", () => retry(doomed)),
    conflict,
  );
  assert.equal(attempts, 3);
});

test("an inner transaction that is not awaited does not commit in part", async (t) => {
  const pool = newPool(t);
  const written = gate();
  const attempt = transaction("outer", () => {
    void transaction("inner", async () => {
      written.open(await pool.query(INSERT, ["first half"]));
      await gate();
    });
    return written;
  });
  await assert.rejects(attempt, STILL_RUNNING);
  assert.deepEqual(await emails("first half"), []);
});

test("a late hook asks the coordinator that began its transaction", async () => {
  const { env } = process;
  const other = new Coordinator({
    addresses: env.ACCEDE_TEST_SECURE_COORDINATOR,
    caFile: env.ACCEDE_TEST_CA_FILE,
    token: env.ACCEDE_TEST_TOKEN,
  });
  const [ended, ran] = [gate(), gate()];
  await other.transaction("test", () => void ended.then(() => afterCommit(ran.open)));
  ended.open();
  await ran;
});

test("retry discards the commit hooks of a failed attempt", async () => {
  const ran = [];
  let attempts = 0;
  const attempt = async () => {
    const number = ++attempts;
    await transaction("inner", () => retry(() => afterCommit(() => ran.push(number))));
    if (number < 3) throw Object.assign(new Error("a conflict"), { code: "40001" });
  };
  await transaction("test", () =>
    Promise.all([retry(attempt), afterCommit(() => ran.push("beside"))]),
  );
  assert.deepEqual(ran, ["beside", 3]);
});

test("a lost local transaction rolls back, whether or not the application has noticed", async (t) => {
  const pool = newPool(t);
  const lose = (after) =>
    transaction("test", async () => {
      const client = (await pool.connect()).on("error", () => {});
      try {
        await client.query("BEGIN");
        await client.query(INSERT, ["lost with its connection"]);
        await new Promise((ended) => client.once("end", ended).connection.stream.destroy());
        await after(client);
      } finally {
        client.release();
      }
    });
  await assert.rejects(lose(Boolean), CONNECTION_FAILED);
  await assert.rejects(
    lose((client) => assert.rejects(client.query("COMMIT"))),
    CONNECTION_FAILED,
  );
});
