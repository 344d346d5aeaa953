import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { hostname } from "node:os";
import { test } from "node:test";
import { promisify } from "node:util";

import { Coordinator, local, retry, transaction } from "accede";

import { LIBRARIES } from "./libraries.js";
import * as mysql from "./mysql.js";
import { CONFLICT, gate, INSERT, newPool, relay, rolledBack, serveJoined, turnLevelOn } from "./support.js";

const conflict = () => Promise.reject(Object.assign(new Error("conflict"), { code: "40001" }));
const insert = (email) => `INSERT INTO customer (email) VALUES ('${email}')`;

function evaluate(script, ACCEDE_SAFETY) {
  const options = { cwd: new URL(".", import.meta.url), env: { ...process.env, ACCEDE_SAFETY } };
  return promisify(execFile)(process.execPath, ["--eval", script], options);
}

test("an unknown level stops the process at the import", async () => {
  for (const level of ["", "0"]) await evaluate("require('accede')", level);
  const stderr = /"2" is not a level that this version knows; set ACCEDE_SAFETY to 1, or upgrade/;
  await assert.rejects(evaluate("require('accede')", "2"), { stderr });
});

test("the level implies all checks, whatever ACCEDE_CHECKS says", async (t) => {
  turnLevelOn(t);
  process.env.ACCEDE_CHECKS = "warn";
  t.after(() => delete process.env.ACCEDE_CHECKS);
  const keyed = transaction("test", assert.fail, { key: "k", database: false });
  await assert.rejects(keyed, { message: /has no request.*says it all$/ });
});

test("the level implies localByDefault, unless that is false", async (t) => {
  turnLevelOn(t);
  const pool = newPool(t);
  const add = () => pool.query(INSERT, [randomUUID()]).then(({ command }) => command);
  const handle = async (_, response) => response.end(await add().catch(({ code }) => code));
  const post = async (options) =>
    (await fetch(await serveJoined(t, handle, options), { method: "POST" })).text();
  assert.deepEqual([await post(), await post({ localByDefault: false })], ["INSERT", "0A000"]);
});

test("at the level, a key needs a database or an explicit false", async () => {
  const order = (more) =>
    `require('accede').transaction('test', () => 1, { key: '${randomUUID()}', request: 1, ${more} })`;
  await evaluate(order("database: false"), "1");
  await assert.rejects(evaluate(order(""), "1"), { stderr: /instrument a pool .* database: false/ });
});

test("each call to the coordinator describes the process", async (t) => {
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
  const name = `${process.cwd().split("/").at(-1)}/safety.test.js`;
  assert.deepEqual(await describe(), { ...same, safety: "0", name });
  turnLevelOn(t);
  process.env.OTEL_SERVICE_NAME = "é&\u{1f600} ".repeat(26);
  assert.deepEqual(await describe(), { ...same, safety: "1", name: "é&\u{1f600} ".repeat(25) });
});

const DATABASES = [
  ...Object.entries(LIBRARIES).map(([name, open]) => [name, open, insert]),
  ...Object.entries(mysql.LIBRARIES).map(([name, open]) => [`${name} on MySQL`, open, mysql.insert]),
];

for (const [name, open, insert] of DATABASES) {
  test(`${name}: at the level, retry repeats only what has committed no write`, async (t) => {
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
    assert.equal(await runsOf((fail) => add().then(fail)), 2);
    turnLevelOn(t);
    assert.equal(await runsOf((fail) => add().then(fail)), 1);
    assert.equal(await runsOf((fail) => retry(() => begin(add)).then(fail)), 1);
    assert.equal(await runsOf((fail) => begin((tx) => add(tx).then(fail))), 2);
    assert.equal(await runsOf((fail) => begin((tx) => run("SELECT 1", tx)).then(fail)), 2);
    assert.equal(await runsOf((fail) => local(add).then(fail)), 2);
  });
}

test("at the level, another task's write does not keep retry from repeating", async (t) => {
  turnLevelOn(t);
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

test("at the level, a write that commits after its attempt was repeated rolls back", async (t) => {
  turnLevelOn(t);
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
