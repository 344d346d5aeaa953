import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { promisify } from "node:util";

import * as accede from "accede";
import { Coordinator, retry, transaction } from "accede";
import knex from "knex";
import { Sequelize } from "sequelize";
import { DataSource } from "typeorm";

import { newPostgres, newPrisma } from "./libraries.js";
import {
  awaitEmails,
  CONFLICT,
  connectionString,
  direct,
  INSERT,
  newPool,
  serve,
} from "./support.js";

const REUSED = { name: "KeyReusedError" };
const RESULT = { id: 17, text: "é\0\\'\u{1f600}", list: [0.1, null] };
const STORED = "SELECT FROM accede_answer WHERE position(convert_to($1, 'UTF8') IN answer) > 0";
const never = () => assert.fail("the work ran again");
const evaluate = (script) =>
  promisify(execFile)(process.execPath, ["--eval", script], { cwd: new URL(".", import.meta.url) });

/** To this coordinator every key is new, as if its retention had passed. */
async function forgetful(t) {
  const addresses = await serve(t, async (request, response) => {
    const fields = JSON.parse(Buffer.concat(await request.toArray()));
    const passed = await fetch(process.env.ACCEDE_COORDINATOR + request.url, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ ...fields, key: fields.key && randomUUID() }),
    });
    response.writeHead(passed.status).end(await passed.text());
  });
  return new Coordinator({ addresses });
}

const closing = (t, db, method) => (t.after(() => db[method]()), db);
const DATABASES = {
  pg: (t) => newPool(t, { max: 1 }),
  "pg in held mode": (t) =>
    newPool(t, { max: 1, connectionString: process.env.ACCEDE_TEST_HELD_URL }),
  Knex: (t) =>
    closing(
      t,
      accede.instrumentKnex(knex({ client: "pg", connection: connectionString })),
      "destroy",
    ),
  Sequelize: (t) =>
    closing(t, accede.instrumentSequelize(new Sequelize(connectionString)), "close"),
  Prisma: (t) => newPrisma(t).$extends({}),
  async TypeORM(t) {
    const source = new DataSource({ type: "postgres", url: connectionString });
    return closing(t, await accede.instrumentTypeOrm(source).initialize(), "destroy");
  },
  "postgres.js 3": (t) => newPostgres(t, 3),
  "postgres.js 4": (t) => newPostgres(t, 4),
};

for (const [name, open] of Object.entries(DATABASES)) {
  test(`${name}: a key that the coordinator has forgotten returns the first result`, async (t) => {
    const [coordinator, database] = [await forgetful(t), await open(t)];
    const options = { key: randomUUID(), request: { a: 1, b: [{ c: 2, d: 3 }] }, database };
    const run = (work, changed) =>
      coordinator.transaction("order", work, { ...options, ...changed });
    assert.deepEqual(await run(() => RESULT), RESULT);
    assert.deepEqual(await run(never, { request: { b: [{ d: 3, c: 2 }], a: 1 } }), RESULT);
    await assert.rejects(run(never, { request: { a: 2 } }), REUSED);
  });
}

test("a request may be an instance of a class, unless that hides its data", async () => {
  class Dto {}
  class Hidden {
    #id = 1;
    get id() {
      return this.#id;
    }
  }
  const dto = (fields) => Object.assign(new Dto(), fields);
  const key = randomUUID();
  const order = (work, request) => transaction("order", work, { key, request, database: false });
  await order(() => 1, dto({ lines: [dto({ units: 2 })], extras: dto() }));
  assert.equal(await order(never, { extras: {}, lines: [{ units: 2 }] }), 1);
  await assert.rejects(order(never, dto({ lines: [dto({ units: 3 })], extras: dto() })), REUSED);
  await assert.rejects(order(never, dto({ card: new Hidden() })), /card is an instance of Hidden/);
});

test("a request may have dates", async () => {
  const key = randomUUID();
  const order = (work, at) => transaction("order", work, { key, request: { at }, database: false });
  assert.deepEqual([await order(() => 1, new Date(5)), await order(never, new Date(5))], [1, 1]);
  await assert.rejects(order(never, new Date(6)), REUSED);
  await assert.rejects(order(never, new Date(NaN)), /instance of Date/);
});

test("empty results keep their type, at the coordinator and in the database", async (t) => {
  const [database, forgetting] = [newPool(t), await forgetful(t)];
  for (const result of [undefined, null, "", "undefined", 0, false]) {
    const options = { key: randomUUID(), request: null, database };
    await transaction("order", () => result, options);
    assert.equal(await transaction("order", never, options), result);
    assert.equal(await forgetting.transaction("order", never, options), result);
  }
  // The other languages need a result.
  assert.ok((await direct.query(STORED, ['"result":null,"undefined":true'])).rowCount > 0);
});

test("the option retries claims the key again", async (t) => {
  const database = newPool(t);
  const options = { key: randomUUID(), request: null, database };
  let attempts = 0;
  const work = async () => (++attempts < 2 ? database.query(CONFLICT) : attempts);
  assert.equal(await transaction("order", work, { ...options, retries: 1 }), 2);
});

test("the work does not start after an abort during the search for its key", async (t) => {
  const [database, controller] = [newPool(t, { max: 1 }), new AbortController()];
  database.once("acquire", () => controller.abort());
  const work = t.mock.fn();
  const options = { key: randomUUID(), request: null, database, signal: controller.signal };
  await assert.rejects(transaction("order", work, options), { name: "AbortError" });
  await database.query("SELECT");
  assert.equal(work.mock.callCount(), 0);
});

test("an unusable result rolls the work back", async (t) => {
  const database = newPool(t);
  const options = { key: randomUUID(), request: null, database };
  for (const result of [{ at: new Date() }, 1n]) {
    const work = () => database.query(INSERT, [options.key]).then(() => result);
    await assert.rejects(transaction("order", work, options), /rolls back, because its result/);
  }
  await awaitEmails(options.key, []);
  await transaction("order", () => "a".repeat(65534), options);
  assert.equal((await transaction("order", never, options)).length, 65534);
});

test("a joined key does not commit without the local transaction that has its work", async (t) => {
  const database = newPool(t);
  const run = async (end, statement = INSERT) => {
    const [key, client] = [randomUUID(), await database.connect()];
    const work = async () => {
      await client.query("BEGIN");
      await transaction("take", async () => void (await client.query(statement, [key])), {
        key,
        request: null,
        database,
      });
      await client.query(end);
    };
    await transaction("outer", work).finally(() => client.release());
  };
  await assert.rejects(run("ROLLBACK"), { name: "RolledBackError", message: /key's result/ });
  await run("COMMIT");
  await run("ROLLBACK", "SELECT $1::text");
});

test("retry does not repeat an attempt that has stored a key", async (t) => {
  const options = { key: randomUUID(), request: null, database: newPool(t) };
  let attempts = 0;
  const attempt = async () => {
    await transaction("take", () => ++attempts, options);
    await options.database.query(CONFLICT);
  };
  await assert.rejects(
    transaction("outer", () => retry(attempt), { timeoutMs: 600_000 }),
    { code: "40001" },
  );
  assert.equal(attempts, 1);
});

test("bad keys, requests and databases are refused, and no key is none", async (t) => {
  const pool = newPool(t);
  const client = await pool.connect();
  client.release();
  const unprepared = newPool(t).on("connect", (it) => it.query("SET search_path = pg_catalog"));
  for (const [options, message] of [
    ...["", 17, "é".repeat(128), "\ud800"].map((key) => [{ key }, /string of 1 to 255 bytes/]),
    [{ request: new Map() }, /request of .* instance of Map/],
    ...[direct, client, null, true].map((database) => [{ database }, /takes an instrumented pool/]),
    [{ database: unprepared }, /accede schema create URL/],
  ]) {
    const given = { key: randomUUID(), request: null, database: pool, ...options };
    await assert.rejects(transaction("order", never, given), message);
  }
  for (const key of [undefined, null])
    assert.equal(await transaction("order", () => 1n, { key }), 1n);
});

test("the default database is the only pool, and is never guessed", async () => {
  const script = `
    const { instrumentPg, instrumentTypeOrm, transaction } = require("accede");
    const pg = require("pg");
    const { DataSource } = require("typeorm");
    const report = () =>
      transaction("order", () => "${randomUUID()}", { key: require("crypto").randomUUID(), request: null })
        .then(console.log, (error) => console.log(error.message));
    (async () => {
      await report();
      instrumentPg(new pg.Client());
      await report();
      const source = new DataSource({ type: "postgres", url: "${connectionString}" });
      await instrumentTypeOrm(source).initialize();
      await report();
      instrumentPg(new pg.Pool());
      await report();
      await source.destroy();
    })();`;
  const { stdout } = await evaluate(script);
  const [none, bare, one, several] = stdout.split("\n");
  assert.match(none, /instrument a pool .* database: false/);
  assert.match(bare, /no single pool, so a key needs the option database/);
  assert.match(several, /several pools, so a key needs the option database/);
  assert.equal((await direct.query(STORED, [one])).rowCount, 1);
});
