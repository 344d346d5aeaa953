import assert from "node:assert/strict";
import { createHmac, randomUUID } from "node:crypto";
import { on, once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";

import { instrumentPg, local, middleware, transaction, withXid, xidHeaders } from "accede";
import pg from "pg";

export const XID = "01c4095368400000";
export const OTHER_XID = "01c4095368400001";
export const STILL_OPEN = { name: "RolledBackError", code: "REQUESTED", message: /still open/ };
export const STILL_RUNNING = { ...STILL_OPEN, message: /still running/ };
export const CONNECTION_FAILED = { ...STILL_OPEN, message: /a connection to the proxy failed/ };
export const INSERT = "INSERT INTO customer (email) VALUES ($1)";
export const CONFLICT = "DO $$ BEGIN RAISE serialization_failure; END $$";
export const saying = (pattern) => (error) => pattern.test(inspect(error, { depth: 9 }));
export const connectionString = process.env.ACCEDE_TEST_PROXY_URL;
export const HAS_NO_XID = saying(/has no XID/);

// So that no test depends on whether an earlier one has had an XID.
await withXid(XID, () => {});

export const directPool = (url) => new pg.Pool({ connectionString: url, allowExitOnIdle: true });
export const direct = directPool(process.env.ACCEDE_TEST_DIRECT_URL);

export function newPool(t, options) {
  const pool = instrumentPg(new pg.Pool({ connectionString, max: 2, ...options }));
  t.after(() => pool.end());
  return pool;
}

/** Runs `work(client)` in a local transaction. */
export async function locally(pool, work) {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    const result = await work(client);
    await client.query("COMMIT");
    return result;
  } catch (error) {
    await client.query("ROLLBACK");
    throw error;
  } finally {
    client.release();
  }
}

/** Makes the commit of a customer slow if its address ends in `slow`, and fail for `bad`. */
export async function installCommitFaults() {
  await direct.query(`
    SET LOCAL ROLE app;
    CREATE OR REPLACE FUNCTION commit_fault() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
      IF NEW.email LIKE '% slow' THEN PERFORM pg_sleep(0.15); END IF;
      IF NEW.email LIKE '% bad' THEN RAISE 'a bad customer'; END IF;
      RETURN NULL;
    END $$;
    DROP TRIGGER IF EXISTS commit_fault ON customer;
    CREATE CONSTRAINT TRIGGER commit_fault AFTER INSERT ON customer INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION commit_fault()`);
}

/** The customers whose address starts with `prefix`. */
export async function emails(prefix, database = direct) {
  const sql = "SELECT email FROM customer WHERE starts_with(email, $1)";
  return (await database.query(sql, [prefix])).rows.map((row) => row.email).sort();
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

export function awaitEmails(prefix, expected, database = direct) {
  const sorted = expected.toSorted();
  return eventually(async () => assert.deepEqual(await emails(prefix, database), sorted));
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

/** Runs the work in the context of a transaction that has rolled back. */
export async function detached(work) {
  const ended = gate();
  let result;
  await rolledBack(() => void (result = ended.then(work)));
  ended.open();
  return result;
}

/**
 * Starts the work after the response to a request, whose transaction stays undecided. `commit` and
 * `rollBack` decide it, and resolve to the work's result.
 */
export async function undecided(t, work) {
  const [begun, responded, decided] = [gate(), gate(), gate()];
  let result;
  const url = await serveJoined(t, (_, response) => {
    result = responded.then(work);
    result.catch(() => {});
    response.end();
  });
  const ended = transaction("test", async (xid) => {
    await heedlessFetch(url);
    begun.open(xid);
    if (!(await decided)) throw new Error("changed my mind");
  }).catch(() => {});
  const decide = (commits) => (decided.open(commits), ended);
  t.after(() => decide(false));
  const xid = await begun;
  responded.open();
  await nextTurn();
  const [commit, rollBack] = [true, false].map((commits) => () => decide(commits).then(() => result));
  return { xid, result, commit, rollBack };
}

/** Returns a function whose callers all continue in one tick, when `count` of them have come. */
export function barrier(count) {
  const { promise: opened, resolve: open } = Promise.withResolvers();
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
 * Stands before the real coordinator. `fault(method, response, body)` can replace its response, and
 * then returns something true.
 */
export function relay(t, fault) {
  return serve(t, async (request, response) => {
    const passed = await fetch(process.env.ACCEDE_COORDINATOR + request.url, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: await text(request),
    });
    const body = await passed.text();
    if (!fault(request.url.split("/").at(-1), response, body))
      response.writeHead(passed.status).end(body);
  });
}

const checked = await fetch(`${process.env.ACCEDE_COORDINATOR}/accede.v1.Calls/CheckProof`, {
  method: "POST",
  headers: { "content-type": "application/json" },
  body: "{}",
});
const proofKey = Buffer.from((await checked.json()).proof_key, "base64");

export function proofOf(xid) {
  return { "x-accede-proof": createHmac("sha256", proofKey).update(xid).digest("hex").slice(0, 32) };
}

/** The headers with which a caller joins a transaction. */
export function joining(xid) {
  return { "x-accede-xid": xid, ...proofOf(xid) };
}

/** Sends the XID, and lets the transaction commit even after a response that forbids it. */
export function heedlessFetch(url, options) {
  return fetch(url, { ...options, headers: { ...xidHeaders(), ...options?.headers } });
}

/** Commits as soon as the status arrives. After a 424, the proxy may have forbidden that too. */
export async function fetchAndCommit(url, options) {
  let response;
  await transaction("test", async () => (response = await heedlessFetch(url, options))).catch(
    (error) => {
      if (response?.status !== 424 || error.code !== "BRANCH_FAILED") throw error;
    },
  );
  return response;
}

/** Like `serve`, behind the middleware. */
export function serveJoined(t, listener, options) {
  const join = middleware(options);
  return serve(t, (request, response) =>
    join(request, response, () => listener(request, response)),
  );
}

/** Returns a promise with its `resolve`. */
export function gate() {
  const { promise, resolve: open } = Promise.withResolvers();
  return Object.assign(promise, { open });
}

/** Resolves to the next warning that matches. */
export async function warning(pattern) {
  for await (const [{ message }] of on(process, "warning")) {
    if (pattern.test(message)) return message;
  }
}

/**
 * Runs transactions that commit, transactions that roll back, `local` tasks and tasks without a
 * context, all at once. Each uses every one of `ways` to add a customer with a given address. Only
 * the committed and the local ones may stay.
 */
export async function checkXidsStayApart(ways, options = {}) {
  const { withLocal = true, database = direct } = options;
  const { list = (prefix) => emails(prefix, database) } = options;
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
  const refused = (write) => assert.rejects(Promise.resolve(write), HAS_NO_XID);
  const kinds = [
    (task) => transaction("test", () => run(task)),
    (task) => rolledBack(() => run(task)).then(() => []),
    (task) => run(task, refused).then(() => []),
    (task) => local(() => run(task)),
  ];
  const start = (_, task) => kinds[task % (withLocal ? 4 : 3)](task);
  const kept = await Promise.all(Array.from({ length: tasks }, start));
  assert.ifError(problems[0]);
  await eventually(async () => assert.deepEqual(await list(prefix), kept.flat().sort()));
}
