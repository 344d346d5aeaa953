// Tasks that outlive their request or block. The shared scenarios have the rules, with Knex.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { describe, test } from "node:test";

import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import * as accede from "accede";
import axios from "axios";
import knex from "knex";
import mysql2 from "mysql2/promise";
import pg from "pg";
import { Sequelize } from "sequelize";

import { LIBRARIES, newPostgres } from "./libraries.js";
import * as mysql from "./mysql.js";
import {
  connectionString,
  directPool,
  emails,
  gate,
  newPool,
  relay,
  rolledBack,
  saying,
  serve,
  serveJoined,
  undecided,
  warning,
} from "./support.js";

const { afterCommit, Coordinator, currentXid, local, outcome, transaction, withXid } = accede;
const HELD = process.env.ACCEDE_TEST_HELD_URL;
const held = directPool(process.env.ACCEDE_TEST_HELD_DIRECT_URL);
const insert = (email, table = "customer") => `INSERT INTO ${table} (email) VALUES ('${email}')`;
const rename = (from, to, table = "customer") =>
  `UPDATE ${table} SET email = '${to}' WHERE email = '${from}'`;
const refused = (attempt) => assert.rejects(attempt, saying(/0A000|25006|1235/));

const ON_POSTGRES = { url: HELD, table: "customer", list: (id) => emails(id, held) };
const ON_MYSQL = { url: mysql.PROXY, table: "buyer", list: mysql.emails };
const CASES = [
  ...Object.entries(LIBRARIES).map((library) => [...library, ON_POSTGRES]),
  ...Object.entries(mysql.LIBRARIES).map(([name, open]) => [`${name}, MySQL`, open, ON_MYSQL]),
];

for (const [name, open, { url, table, list }] of CASES) {
  describe(name, () => {
    test("late work leaves the pool to its transaction, and follows the outcome", async (t) => {
      const { run, begin } = await open(t, 1, url);
      const id = randomUUID();
      const ways = [async (text) => await run(text), (text) => begin((tx) => run(text, tx))];
      for (const [step, way] of ways.entries()) {
        const kept = await undecided(t, () => way(rename(id, `${id} ${step}`, table)));
        await withXid(kept.xid, () => run(insert(id, table)));
        await kept.commit();
        const undone = await undecided(t, () => way(insert(`${id} undone`, table)));
        const logged = warning(new RegExp(`outlived transaction ${undone.xid} .* rolled back`));
        await refused(undone.rollBack());
        await logged;
      }
      assert.deepEqual(await list(id), [`${id} 0`, `${id} 1`]);
    });

    test("a local transaction that was open at the end stays closed", async (t) => {
      const { run, begin } = await open(t, 1, url);
      const [id, begun, committed] = [randomUUID(), gate(), gate()];
      const work = async (tx) => {
        begun.open(await run("SELECT 1", tx));
        await committed;
        await run(insert(id, table), tx);
      };
      const [late] = await transaction("test", async () => [begin(work), await begun]);
      committed.open();
      await refused(late);
      assert.deepEqual(await list(id), []);
    });

    test("a task of withXid cannot write until the transaction has committed", async (t) => {
      const { run, begin } = await open(t, 1, url);
      const [id, ended, committed] = [randomUUID(), gate(), gate()];
      const write = (email) => begin((tx) => run(insert(email, table), tx));
      const leave = (xid, start, work) => local(() => withXid(xid, async () => [start.then(work)]));
      await rolledBack(async (xid) => {
        const [task] = await leave(xid, ended, () => write(id));
        ended.open();
        await refused(task);
      });
      const [task] = await transaction("test", (xid) => leave(xid, committed, () => write(`${id} 1`)));
      committed.open();
      await task;
      assert.deepEqual(await list(id), [`${id} 1`]);
    });
  });
}

test("the wait does not use up the time limits of a pool", async (t) => {
  const limit = 3000;
  const pool = newPool(t, { connectionTimeoutMillis: limit });
  const config = { client: "pg", connection: connectionString, acquireConnectionTimeout: limit };
  const db = accede.instrumentKnex(knex(config));
  const options = { logging: false, pool: { acquire: limit } };
  const sequelize = accede.instrumentSequelize(new Sequelize(connectionString, options));
  const adapter = new PrismaPg({ connectionString });
  const transactionOptions = { maxWait: limit };
  const prisma = accede.instrumentPrisma(new PrismaClient({ adapter, transactionOptions }));
  t.after(() => Promise.all([db.destroy(), sequelize.close(), prisma.$disconnect()]));
  const warned = warning(/has waited 5 s .* use local for work that it awaits/);
  const late = await undecided(t, () =>
    Promise.all([
      pool.query("SELECT 1"),
      db.transaction((tx) => tx.raw("SELECT 1")),
      sequelize.query("SELECT 1"),
      prisma.$transaction((tx) => tx.customer.count()),
      prisma.$transaction([prisma.customer.count(), prisma.customer.count()]),
    ]),
  );
  await warned;
  await late.commit();
});

const CONNECTIONS = {
  async pg(t) {
    const client = accede.instrumentPg(new pg.Client({ connectionString: HELD }));
    await client.connect();
    t.after(() => client.end());
    return { ...ON_POSTGRES, run: (text) => client.query(text) };
  },
  async mysql2(t) {
    const connection = accede.instrumentMysql2(await mysql2.createConnection(mysql.PROXY));
    t.after(() => connection.end());
    return { ...ON_MYSQL, run: (text) => connection.query(text) };
  },
  async "postgres.js"(t) {
    const reserved = await newPostgres(t, 4, 1, HELD).reserve();
    return { ...ON_POSTGRES, run: (text) => reserved.unsafe(text), end: reserved.release };
  },
};

for (const [name, open] of Object.entries(CONNECTIONS)) {
  test(`${name}: late statements keep their order, and let their transaction pass`, async (t) => {
    const { run, table, list, end } = await open(t);
    const id = randomUUID();
    const texts = ["BEGIN", rename(id, `${id} 1`, table), rename(`${id} 1`, `${id} 2`, table)];
    const late = await undecided(t, () => Promise.all([...texts, "COMMIT"].map(run)));
    await withXid(late.xid, () => run(insert(id, table)));
    await late.commit();
    end?.();
    assert.deepEqual(await list(id), [`${id} 2`]);
  });
}

test("earlier middleware can use the database before it ends the response", async (t) => {
  const pool = newPool(t);
  const url = await serve(t, (request, response) => {
    const end = response.end.bind(response);
    response.end = (body) => pool.query("SELECT 1").then(() => end(body));
    accede.middleware()(request, response, () => response.end("done"));
  });
  const call = async () => (await accede.instrumentFetch()(url)).text();
  assert.equal(await transaction("test", call), "done");
});

const CLIENTS = {
  fetch: (url, signal) => accede.instrumentFetch()(url, { method: "POST", signal }),
  axios: (url, signal) =>
    accede.instrumentAxios(axios.create({ proxy: false })).post(url, "", { signal }),
};

for (const [name, post] of Object.entries(CLIENTS)) {
  test(`${name}: a late call waits for the decision, unless it is aborted`, async (t) => {
    const seen = [];
    const url = await serve(t, ({ headers }, response) => {
      seen.push(Object.keys(headers).filter((name) => name.startsWith("x-accede")));
      response.end();
    });
    await (await undecided(t, () => post(url))).commit();
    await assert.rejects((await undecided(t, () => post(url))).rollBack(), /outlived/);
    const controller = new AbortController();
    const { result } = await undecided(t, () => post(url, controller.signal));
    controller.abort();
    await assert.rejects(result, { name: /AbortError|CanceledError/ });
    assert.deepEqual(seen, [[]]);
  });
}

for (const [kind, send] of Object.entries({
  "with an XID": (url) => transaction("order", () => accede.instrumentFetch()(url)),
  "without an XID": (url) => fetch(url),
})) {
  test(`a listener finishes its work after the response to a request ${kind}`, async (t) => {
    const pool = newPool(t, { connectionString: HELD });
    const [id, listened] = [randomUUID(), gate()];
    const listener = async (sent) => {
      await sent;
      const { rowCount } = await pool.query("SELECT FROM customer WHERE email = $1", [id]);
      if (rowCount) await afterCommit(() => pool.query(rename(id, `${id} sent`)));
    };
    const handler = async (_, response) => {
      await pool.query(insert(id));
      listened.open(listener(once(response.end(), "close")));
    };
    await Promise.all([send(await serveJoined(t, handler)), listened]);
    assert.deepEqual(await emails(id, held), [`${id} sent`]);
  });
}

test("retry repeats late work that a commit has made ordinary", async (t) => {
  const pool = newPool(t);
  const ends = [() => Promise.reject({ code: "40001" }), () => currentXid() ?? "ordinary"];
  const late = await undecided(t, () => accede.retry(() => pool.query("SELECT 1").then(ends.shift())));
  assert.equal(await late.commit(), "ordinary");
});

test("late work gives up once if the coordinator stays silent", async (t) => {
  const pool = newPool(t);
  const addresses = await relay(t, (method, response) => method !== "Begin" && response.end());
  const coordinator = new Coordinator({ addresses, retryForMs: 1000 });
  const [ended, logged] = [gate(), warning(/outlived .* cannot be learned: .* does not answer/)];
  let late;
  const attempt = coordinator.transaction("test", () => {
    late = ended.then(() => pool.query("SELECT 1")).then(() => pool.query(insert(randomUUID())));
  });
  await assert.rejects(attempt, { name: "OutcomeUnknownError" });
  ended.open();
  await refused(late);
  await logged;
});

test("a transaction after withXid is refused before the decision, and begins anew after it", async () => {
  const afterBlock = async (xid) => {
    const ended = gate();
    const start = async () => [ended.then(() => transaction("save", (own) => own))];
    const [task] = await local(() => withXid(xid, start));
    ended.open();
    return task;
  };
  const decided = await transaction("test", (xid) => xid);
  assert.notEqual(await afterBlock(decided), decided);
  await rolledBack(async (xid) => {
    await assert.rejects(afterBlock(xid), { name: "RolledBackError", code: "REQUESTED" });
    assert.equal(await outcome(xid), "rolled-back");
  });
});

test("the work of a committed transaction has no XID", async () => {
  const ended = gate();
  const look = () => [currentXid(), accede.xidHeaders()];
  const [seen] = await transaction("test", () => [ended.then(look)]);
  ended.open();
  assert.deepEqual(await seen, [undefined, {}]);
});
