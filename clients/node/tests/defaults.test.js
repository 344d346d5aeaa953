import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { hostname } from "node:os";
import { test } from "node:test";

import { Coordinator, instrumentFetch, local, retry, transaction } from "accede";

import { LIBRARIES } from "./libraries.js";
import * as mysql from "./mysql.js";
import { CONFLICT, gate, relay, rolledBack } from "./support.js";

const conflict = () => Promise.reject(Object.assign(new Error("conflict"), { code: "40001" }));
const insert = (email) => `INSERT INTO customer (email) VALUES ('${email}')`;

test("each call to the coordinator describes the process, with its opt-outs", async (t) => {
  const seen = [];
  const addresses = await relay(t, (_, { req }) => void seen.push(req.headers["accede-process"]));
  const describe = async () => {
    await new Coordinator({ addresses }).transaction("test", () => {});
    assert.match(seen.splice(0, 1)[0], /^library=node&[ -~]+&uptime_ms=\d+$/);
    return { ...Object.fromEntries(new URLSearchParams(seen.pop())), uptime_ms: "" };
  };
  const { version } = createRequire(import.meta.url)("accede/package.json");
  const same = { library: "node", version, host: hostname(), pid: `${process.pid}`, uptime_ms: "" };
  t.after(() => delete process.env.OTEL_SERVICE_NAME);
  delete process.env.OTEL_SERVICE_NAME;
  const name = `${process.cwd().split("/").at(-1)}/defaults.test.js`;
  assert.deepEqual(await describe(), { ...same, safety: "1", name });
  instrumentFetch({ strict: false });
  process.env.OTEL_SERVICE_NAME = "é&\u{1f600} ".repeat(26);
  const optedOut = { ...same, safety: "0", opted_out: "strict: false" };
  assert.deepEqual(await describe(), { ...optedOut, name: "é&\u{1f600} ".repeat(25) });
});

const onPostgres = (_, run) => (tx) => run(CONFLICT, tx);

async function onMysql(t, run) {
  const { first, second, isFirstDone } = await mysql.deadlock(t);
  return (tx) => run(first, tx).then(isFirstDone).then(() => run(second, tx));
}

const DATABASES = [
  ...Object.entries(LIBRARIES).map(([name, open]) => [name, open, insert, onPostgres]),
  ...Object.entries(mysql.LIBRARIES).map(([name, open]) => [`${name} on MySQL`, open, mysql.insert, onMysql]),
];

for (const [name, open, insert, newConflict] of DATABASES) {
  test(`${name}: retry repeats only what has committed no write`, async (t) => {
    const { run, begin } = await open(t, 2);
    const add = (tx) => run(insert(randomUUID()), tx);
    /** `work` gets a function that fails the first time. */
    const runsOf = async (work) => {
      let runs = 0;
      const failOnce = () => (runs === 1 ? conflict() : undefined);
      await transaction("test", () => retry(() => (runs++, work(failOnce)))).catch((error) => {
        assert.deepEqual([error.code, runs], ["40001", 1]);
      });
      return runs;
    };
    assert.equal(await runsOf((fail) => add().then(fail)), 1);
    assert.equal(await runsOf((fail) => retry(() => begin(add)).then(fail)), 1);
    // The proxy lets only a conflict that it has seen excuse the rollback of a write.
    const conflictIn = await newConflict(t, run);
    const failIn = (tx, fail) => fail()?.catch(() => conflictIn(tx));
    assert.equal(await runsOf((fail) => begin((tx) => add(tx).then(() => failIn(tx, fail)))), 2);
    assert.equal(await runsOf((fail) => begin((tx) => run("SELECT 1", tx)).then(fail)), 2);
    assert.equal(await runsOf((fail) => local(add).then(fail)), 2);
  });
}

test("another task's write does not keep retry from repeating", async (t) => {
  const { run } = LIBRARIES.pg(t, 1);
  const [begun, written] = [gate(), gate()];
  const texts = [CONFLICT, insert(randomUUID())];
  await transaction("test", async () => {
    const retried = retry(async () => {
      await run("SELECT 1").then(begun.open);
      await written;
      await run(texts.shift());
    });
    await begun;
    await run(insert(randomUUID())).then(written.open);
    await retried;
  });
});

test("a write that commits after its attempt was repeated rolls back", async (t) => {
  const { run } = LIBRARIES.pg(t, 1);
  const repeated = gate();
  let straggler;
  const work = () => {
    if (straggler) return (repeated.open(), straggler);
    straggler = repeated.then(() => run(insert(randomUUID())));
    return conflict();
  };
  await assert.rejects(
    transaction("test", () => retry(work)),
    { detail: /cannot repeat a write that has committed/ },
  );
});

test("mysql2: a user name with ~local stays local after a transaction", async (t) => {
  const pool = mysql.newPool(t, { connectionLimit: 1 }, mysql.PROXY.replace("app:", "app~local:"));
  const setting = async () => (await pool.query({ sql: "SHOW accede.xid", rowsAsArray: true }))[0];
  assert.deepEqual(await setting(), [["local"]]);
  await rolledBack(async (xid) => assert.deepEqual(await setting(), [[xid]]));
  assert.deepEqual(await setting(), [["local"]]);
});
