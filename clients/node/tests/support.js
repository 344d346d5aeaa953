import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";

import { transaction } from "accede";
import pg from "pg";

export const XID = "01c4095368400000";
export const OTHER_XID = "01c4095368400001";
export const STILL_OPEN = { name: "RolledBackError", reason: "REQUESTED", message: /still open/ };
export const connectionString = `${process.env.ACCEDE_TEST_PROXY_URL}?options=-c%20accede.xid%3Drequired`;

export const direct = new pg.Pool({
  connectionString: process.env.ACCEDE_TEST_DIRECT_URL,
  allowExitOnIdle: true,
});

/** The customers whose address starts with `prefix`. */
export async function emails(prefix) {
  const sql = "SELECT email FROM customer WHERE starts_with(email, $1)";
  return (await direct.query(sql, [prefix])).rows.map((row) => row.email).sort();
}

/** Repeats an assertion until it holds: rows are restored after the decision. */
export async function eventually(assertion) {
  const deadline = Date.now() + 30_000;
  for (;;) {
    try {
      return await assertion();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(25);
    }
  }
}

export function awaitEmails(prefix, expected) {
  return eventually(async () => assert.deepEqual(await emails(prefix), expected.toSorted()));
}

/** Runs the work in a transaction and rolls that back. */
export async function rolledBack(work) {
  const refusal = new Error("changed my mind");
  const attempt = transaction("test", async (xid) => {
    await work(xid);
    throw refusal;
  });
  await attempt.catch((error) => {
    if (error !== refusal) throw error;
  });
}

/** Returns a function whose callers all continue in one tick, when `count` of them have come. */
export function barrier(count) {
  let open;
  const opened = new Promise((resolve) => (open = resolve));
  return () => {
    if (--count === 0) open();
    return opened;
  };
}

/** Serves HTTP until the test ends, and returns the address. */
export async function serve(t, listener) {
  const server = createServer(listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

/**
 * Runs transactions that commit, transactions that roll back and plain tasks, all at once. Each
 * uses every one of `ways` to add a customer with a given address. Only the committed ones may stay.
 */
export async function checkXidsStayApart(ways) {
  const prefix = randomUUID();
  const tasks = 12;
  const steps = ways.map(() => barrier(tasks));
  // No transaction ends before the last write, so a write under a wrong XID would succeed.
  const finish = barrier(tasks);
  const problems = [];
  const run = async (task, check = async (write) => await write) => {
    const written = [];
    for (const [step, add] of ways.entries()) {
      await steps[step]();
      written.push(`${prefix} ${task} ${step}`);
      await check(add(written.at(-1))).catch((error) => problems.push(error));
    }
    await finish();
    return written;
  };
  const isRefusal = (error) => /outside a global transaction/.test(inspect(error));
  const refused = (write) => assert.rejects(Promise.resolve(write), isRefusal);
  const kinds = [
    (task) => transaction("test", () => run(task)),
    (task) => rolledBack(() => run(task)).then(() => []),
    (task) => run(task, refused).then(() => []),
  ];
  const kept = await Promise.all(Array.from({ length: tasks }, (_, task) => kinds[task % 3](task)));
  assert.ifError(problems[0]);
  await awaitEmails(prefix, kept.flat());
}
