// Commit hooks, older local transactions and broken connections, with each database library.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { afterCommit, instrumentPg, instrumentTypeOrm, job, local, transaction } from "accede";
import pg from "pg";
import Cursor from "pg-cursor";
import { DataSource } from "typeorm";

import { LIBRARIES, newPostgres } from "./libraries.js";
import * as mysql from "./mysql.js";
import {
  CONNECTION_FAILED,
  connectionString,
  eventually,
  gate,
  locally,
  newPool,
  saying,
} from "./support.js";

const POOLER = process.env.ACCEDE_TEST_POOLER_URL;
const UNREACHED = { name: "RolledBackError", detail: /could not be reached/ };
const addCustomer = () => `INSERT INTO customer (email) VALUES ('${randomUUID()}')`;
const addBuyer = () => mysql.insert(randomUUID());
const write = () => afterCommit(() => {});
const refusal = new Error("changed my mind");
const refuse = () => Promise.reject(refusal);
const swallow = (error) => assert.equal(error, refusal);

/**
 * Stands before the proxy. After `cutAt(pattern)`, a connection breaks at the next such text of a
 * client. During the work of `whileDown`, it refuses new connections.
 */
async function fragile(t, target) {
  const url = new URL(target);
  const { port, hostname } = url;
  let pattern;
  const server = createServer((client) => {
    const upstream = connect(port, hostname);
    for (const socket of [client, upstream]) socket.on("error", () => {});
    client.on("close", () => upstream.destroy());
    upstream.pipe(client);
    client.on("data", (bytes) => {
      if (!pattern?.test(bytes)) return upstream.write(bytes);
      pattern = undefined;
      // The proxy must not notice, as if it were dead.
      client.removeAllListeners("close").destroy();
      t.after(() => upstream.destroy());
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => void server.close());
  url.port = server.address().port;
  const whileDown = async (work) => {
    server.close();
    try {
      await work();
    } finally {
      await once(server.listen(Number(url.port), "127.0.0.1"), "listening");
    }
  };
  return { url: url.href, cutAt: (given) => (pattern = given), whileDown };
}

for (const [database, libraries, insert] of [
  ["PostgreSQL", LIBRARIES, addCustomer],
  ["MySQL", mysql.LIBRARIES, addBuyer],
]) {
  for (const [name, open] of Object.entries(libraries)) {
    test(`${name}, ${database}: a hook follows only its own task's write`, async (t) => {
      const { run, begin } = await open(t, 2);
      const ran = [];
      const hook = (label) => afterCommit(() => ran.push(label));
      const [hasWritten, isRegistered, hasRun] = [gate(), gate(), gate()];
      await job(async () => {
        await begin(async (tx) => {
          await run(insert(), tx);
          await hook("rolled back");
          await refuse();
        }).catch(swallow);
        const owner = begin(async (tx) => {
          await run(insert(), tx);
          setImmediate(hasWritten.open);
          await isRegistered.then(refuse);
        });
        await hasWritten.then(() => hook("sibling")).then(isRegistered.open);
        await owner.catch(swallow);
        await begin(async (tx) => {
          await run(insert(), tx);
          await hook("committed");
          await afterCommit(hasRun.open);
          ran.push("before the commit");
        });
      });
      await hasRun;
      assert.deepEqual(ran, ["sibling", "before the commit", "committed"]);
    });

    test(`${name}, ${database}: a job's older write forbids a commit without a key`, async (t) => {
      const { run, begin } = await open(t, 2);
      const around = (mark, text, options) =>
        mark(() =>
          begin(async (tx) => {
            await run(text, tx);
            await transaction("test", write, options);
          }),
        );
      await assert.rejects(around(job, insert()), { detail: /begin the global transaction first/ });
      await around(job, insert(), { key: randomUUID(), request: null, database: false });
      await around(job, "SELECT 1");
      await around(local, insert());
    });

    test(`${name}, ${database}: a sibling task's older write does not forbid a commit`, async (t) => {
      const { run, begin } = await open(t, 2);
      const hasWritten = gate();
      await job(() => {
        const committed = hasWritten.then(() => transaction("test", write));
        const sibling = begin(async (tx) => {
          await run(insert(), tx);
          setImmediate(hasWritten.open);
          await committed;
        });
        return Promise.all([committed, sibling]);
      });
    });
  }
}

test("in a library's callback, a hook follows the savepoints however late it comes", async (t) => {
  for (const version of [3, 4]) {
    const sql = newPostgres(t, version);
    const ran = [];
    const save = async (tx, label) => {
      await tx.unsafe(addCustomer());
      await nextTurn();
      await afterCommit(() => ran.push(label));
    };
    await transaction("test", () =>
      sql.begin(async (tx) => {
        await tx.savepoint((inner) => save(inner, "released"));
        await tx.savepoint((inner) => save(inner, "undone").then(refuse)).catch(swallow);
        await save(tx, "last");
      }),
    );
    assert.deepEqual(ran, ["released", "last"]);
  }
});

test("a job may commit a transaction for each row of an older cursor", async (t) => {
  const pool = newPool(t);
  await job(() =>
    locally(pool, async (client) => {
      const cursor = client.query(new Cursor("SELECT generate_series(1, 3)"));
      await cursor.read(1);
      await transaction("test", write).finally(() => cursor.close());
    }),
  );
});

/** A client of pg that is checked out ends the process unless it has a listener for errors. */
function onPg(t, max, connectionString) {
  const pool = newPool(t, { max, connectionString });
  pool.on("error", () => {}).on("connect", (client) => client.on("error", () => {}));
  return { run: (text, tx = pool) => tx.query(text), begin: (work) => locally(pool, work) };
}

for (const [name, open, target, insert] of [
  ["pg", onPg, connectionString, addCustomer],
  // Version 3 itself ends the process if a connection breaks inside `sql.begin`.
  ["postgres.js 4", LIBRARIES["postgres.js 4"], connectionString, addCustomer],
  ["mysql2", mysql.LIBRARIES.mysql2, mysql.PROXY, addBuyer],
  ["mariadb", mysql.LIBRARIES["Sequelize on mariadb"], mysql.PROXY, addBuyer],
]) {
  test(`${name}: a broken connection forbids the commit if a write may be lost`, async (t) => {
    const { url, cutAt } = await fragile(t, target);
    const { run, begin } = await open(t, 1, url);
    const caught = (pattern, work, repeat) =>
      transaction("test", async () => {
        cutAt(pattern);
        await assert.rejects(async () => await work());
        // A pool of pg reports the break before the statement itself fails.
        await (repeat ?? nextTurn)();
      });
    const save = (tx) => run(insert(), tx);
    const saveAndRead = () => begin((tx) => save(tx).then(() => run("SELECT 4711", tx)));
    await assert.rejects(caught(/INSERT/, save, save), CONNECTION_FAILED);
    await assert.rejects(caught(/commit\b/i, () => begin(save)), CONNECTION_FAILED);
    await assert.rejects(caught(/4711/, saveAndRead), CONNECTION_FAILED);
    await assert.rejects(caught(/accede\.xid = '\w{16}'/, save), { detail: /could not be sent/ });
    await caught(/accede\.xid = '\w{16}'/, save, save);
    await assert.rejects(caught(/4711/, () => run("SELECT take(4711)")), CONNECTION_FAILED);
    await caught(/4711/, () => run("SELECT abs(4711) FROM (SELECT 1) AS one"));
    const beginNothing = () => begin(() => {});
    await assert.rejects(caught(/begin|start transaction/i, beginNothing), UNREACHED);
    await caught(/begin|start transaction/i, beginNothing, save);
  });
}

for (const [name, open, target] of [
  ...["pg", "Knex", "Sequelize", "Prisma", "postgres.js 3", "postgres.js 4"].map((name) => [
    name,
    LIBRARIES[name],
    connectionString,
  ]),
  ["mysql2", mysql.LIBRARIES.mysql2, mysql.PROXY],
  ["mariadb", mysql.LIBRARIES["Sequelize on mariadb"], mysql.PROXY],
]) {
  test(`${name}: a failure to connect forbids the commit until that address answers`, async (t) => {
    const { url, whileDown } = await fragile(t, target);
    const [{ run, begin }, elsewhere] = [await open(t, 1, url), await open(t, 1, target)];
    const caught = (fail, goOn) =>
      transaction("test", async () => {
        await whileDown(() => assert.rejects(async () => await fail()));
        await goOn("SELECT 1");
      });
    const beginNothing = () => begin(() => {});
    await assert.rejects(caught(() => run("SELECT 1"), elsewhere.run), UNREACHED);
    await assert.rejects(caught(beginNothing, elsewhere.run), UNREACHED);
    // postgres.js 4 repeats its last error until it tries to connect again.
    await caught(beginNothing, (text) => eventually(async () => await run(text)));
  });
}

test("a client's failure to connect counts, unless its address is that of a database", async (t) => {
  const caught = (whileDown, url, goOn) =>
    transaction("test", async () => {
      await whileDown(() => assert.rejects(instrumentPg(new pg.Client(url)).connect()));
      await goOn?.();
    });
  const proxy = await fragile(t, connectionString);
  await assert.rejects(caught(proxy.whileDown, proxy.url), UNREACHED);
  await caught(proxy.whileDown, proxy.url, () => onPg(t, 1, proxy.url).run("SELECT 1"));

  const database = await fragile(t, process.env.ACCEDE_TEST_DIRECT_URL);
  await local(() => onPg(t, 1, database.url).run("SELECT 1"));
  await caught(database.whileDown, database.url);
});

for (const name of ["pg", "Knex", "Sequelize", "Prisma", "postgres.js 3", "postgres.js 4"]) {
  test(`${name}: a pooler in front of the proxy is refused`, async (t) => {
    const { run, begin } = LIBRARIES[name](t, 1, POOLER);
    for (const use of [() => run("SELECT 1"), () => begin(() => {})])
      await assert.rejects(async () => await use(), saying(/--behind-pooler/));
  });
}

test("TypeORM: a pooler in front of the proxy is refused at the start", async (t) => {
  const source = instrumentTypeOrm(new DataSource({ type: "postgres", url: POOLER }));
  t.after(() => source.driver.disconnect());
  await assert.rejects(source.initialize(), /--behind-pooler/);
});
