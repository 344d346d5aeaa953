import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { promisify } from "node:util";

import { Actions, local, outcome, publish, RefusedError, transaction, Verifier } from "accede";
import { startEnvironment } from "accede/testing";

import { LIBRARIES } from "./libraries.js";
import * as mysql from "./mysql.js";
import { gate, locally, newPool, serve } from "./support.js";

const { ACCEDE_TEST_DAEMON: BINARY, ACCEDE_COORDINATOR: EARLIER } = process.env;
const urlOf = (name) => new URL(name, process.env.ACCEDE_TEST_DIRECT_URL).href;
process.env.ACCEDE_BIN = BINARY;

// As a service defines it: before the tests, and with a URL at which nothing listens.
const secret = `whsec_${"A".repeat(32)}`;
const actions = new Actions(`${process.env.ACCEDE_TEST_RECEIVER}/accede`, { secret });
const calls = [];
const charge = actions.define("card.charge", {
  run: () => void calls.push("run"),
  confirm: () => calls.push("confirm"),
  cancel: (_, input) => (input ? Promise.reject(new RefusedError(input)) : calls.push("cancel")),
});

test("an environment on MySQL finds a write that outlives the rollback", async (t) => {
  const env = await startEnvironment({ databaseUrl: new URL("tested", mysql.DIRECT).href });
  const pool = mysql.newPool(t, {}, env.databaseUrl);
  t.after(() => env.stop());
  await local(() => pool.query("CREATE TABLE IF NOT EXISTS visit (id serial PRIMARY KEY)"));
  const insert = () => pool.query("INSERT INTO visit () VALUES ()");
  await env.rolledBack(() =>
    transaction("visit", () => insert().then(() => 1), { key: "a", request: 1, database: pool }),
  );
  await assert.rejects(
    env.rolledBack(() => local(insert)),
    /left changes in .*visit/,
  );
});

for (const mode of ["at", "held"]) {
  test(`an environment in ${mode} mode runs a service's tests`, async (t) => {
    const env = await startEnvironment({ databaseUrl: urlOf(`tested_${mode}`), mode });
    const pool = newPool(t, { connectionString: env.databaseUrl });
    t.after(() => env.stop());
    await local(() => pool.query("CREATE TABLE kept (id serial PRIMARY KEY)"));
    await local(() => pool.query("CREATE TABLE undone (id serial PRIMARY KEY)"));
    const insert = (table) => pool.query(`INSERT INTO ${table} DEFAULT VALUES`);

    await t.test("settle waits for confirms and messages", async (t) => {
      const url = await serve(t, async (request, response) => {
        const { headers } = request;
        calls.push(
          new Verifier(env.secret).message({ headers, body: await buffer(request) }).topic,
        );
        response.end();
      });
      await env.subscribe("placed", url);
      await transaction("order", async () => {
        await charge();
        await locally(pool, (tx) => publish(tx, "placed", {}));
      });
      await env.settle();
      assert.deepEqual(calls.splice(0).sort(), ["confirm", "placed", "run"]);
      await env.unsubscribe("placed");
      await local(() => locally(pool, (tx) => publish(tx, "placed", {})));
      await env.settle();
      assert.deepEqual(calls, []);
    });

    await t.test("rolledBack names the tables that a rollback leaves changed", async () => {
      assert.equal(
        await env.rolledBack(() =>
          insert("undone")
            .then(() => charge())
            .then(() => 7),
        ),
        7,
      );
      assert.deepEqual(calls.splice(0), ["run", "cancel"]);
      const leak = () => insert("undone").then(() => local(() => insert("kept")));
      const message = new RegExp(`left changes in tested_${mode}.public.kept;`);
      await assert.rejects(env.rolledBack(leak), { name: "AssertionError", message });
      await assert.rejects(
        env.rolledBack(() => Promise.reject(new Error("mine"))),
        /mine/,
      );
    });

    await t.test("keys are remembered until forgetKeys", async () => {
      const order = (result) =>
        transaction("order", () => result, { key: "k", request: 1, database: pool });
      assert.deepEqual([await order(1), await order(2)], [1, 1]);
      env.forgetKeys();
      assert.equal(await order(3), 3);
    });

    await t.test("settle says what is open or stuck", async () => {
      const [begun, finish] = [gate(), gate()];
      const open = transaction("slow order", (xid) => (begun.open(xid), finish));
      const xid = await begun;
      await assert.rejects(env.settle({ timeoutMs: 50 }), { message: new RegExp(xid) });
      finish.open();
      await open;
      await assert.rejects(
        env.rolledBack(() => charge("no refunds")),
        /no refunds/,
      );
      calls.length = 0;
    });

    await assert.rejects(startEnvironment({ databaseUrl: urlOf("second") }), /already has/);
  });
}

test("an environment refuses an unmarked write, unless the URL says local", async (t) => {
  const env = await startEnvironment({ databaseUrl: urlOf("tested_unmarked") });
  const url = `${env.databaseUrl}?options=-c%20accede.xid%3Dlocal`;
  const plain = newPool(t, { connectionString: env.databaseUrl });
  const runners = ["pg", "postgres.js 3", "postgres.js 4"].map((name) => LIBRARIES[name](t, 1, url));
  t.after(() => env.stop());
  await local(() => plain.query("CREATE TABLE visit (id serial PRIMARY KEY)"));
  const insert = "INSERT INTO visit DEFAULT VALUES";
  for (const { run } of runners) {
    await env.rolledBack(() => run(insert));
    await run(insert);
  }
  await assert.rejects(plain.query(insert), { code: "0A000" });
});

test("after a stop, the earlier coordinator is the default again", async () => {
  assert.equal(process.env.ACCEDE_COORDINATOR, EARLIER);
  assert.equal(await outcome(await transaction("test", (xid) => xid)), "committed");
});

test("a start that fails says why", async (t) => {
  t.after(() => (process.env.ACCEDE_BIN = BINARY));
  await assert.rejects(startEnvironment({ databaseUrl: "" }), /ACCEDE_TEST_DATABASE_URL/);
  const databaseUrl = urlOf("shop").replace("postgres@", "app:wrong@");
  await assert.rejects(startEnvironment({ databaseUrl }), /ended with status[^]*password/);
  process.env.ACCEDE_BIN = `${BINARY}.absent`;
  await assert.rejects(startEnvironment({ databaseUrl }), /cannot be run .* \.\/dev package/);
});

test("the binary comes from accede-bin, and a forgotten stop does not hang", async () => {
  const cwd = `${process.env.ACCEDE_TEST_WORK}/tests/project`;
  mkdirSync(`${cwd}/node_modules/accede-bin`, { recursive: true });
  writeFileSync(
    `${cwd}/node_modules/accede-bin/index.js`,
    `exports.path = ${JSON.stringify(BINARY)}`,
  );
  const script = "require('accede/testing').startEnvironment().then((env) => env.settle())";
  const env = { ...process.env, ACCEDE_BIN: "", ACCEDE_TEST_DATABASE_URL: urlOf("forgotten") };
  await promisify(execFile)(process.execPath, ["--eval", script], { cwd, env, timeout: 60_000 });
});
