// Hooked connections that go to the database instead of the proxy.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { before, test } from "node:test";

import { instrumentMysql2, instrumentPg, job, local, withXid } from "accede";
import mysql2 from "mysql2/promise";
import pg from "pg";
import QueryStream from "pg-query-stream";

import { LIBRARIES, newPostgres } from "./libraries.js";
import * as mysql from "./mysql.js";
import { detached, directPool, emails, newPool, saying, XID } from "./support.js";

const { ACCEDE_TEST_HELD_DIRECT_URL: BARE, ACCEDE_TEST_DIRECT_URL: CAPTURED } = process.env;
const READ_ONLY = `${BARE}?options=-c%20default_transaction_read_only%3Don`;
const database = directPool(BARE);
const insert = (email) => `INSERT INTO customer (email) VALUES ('${email}')`;
const inXid = (work) => withXid(XID, work);
const refused = (work, text) => assert.rejects(work, saying(/connect to accede proxy/), text);

before(() =>
  database.query(`
    CREATE OR REPLACE FUNCTION add_customer(text) RETURNS int LANGUAGE sql
      AS 'INSERT INTO customer (email) VALUES ($1) RETURNING id';
    CREATE OR REPLACE VIEW added AS SELECT add_customer('by a view')`),
);

before(() =>
  mysql.rows(`CREATE FUNCTION IF NOT EXISTS add_buyer(address text) RETURNS int DETERMINISTIC
    BEGIN INSERT INTO buyer (email) VALUES (address); RETURN 1; END`),
);

/** Each opens a connection that takes several statements in one text, and resolves to its `rows`. */
const SERVERS = {
  async postgresql(t) {
    const client = instrumentPg(new pg.Client({ connectionString: CAPTURED }));
    await client.connect();
    t.after(() => client.end());
    return async (text) => (await client.query(text)).rows;
  },
  async mysql(t) {
    const options = { uri: process.env.ACCEDE_TEST_MARIADB_URL, multipleStatements: true };
    const connection = instrumentMysql2(await mysql2.createConnection(options));
    t.after(() => connection.end());
    return async (text) => (await connection.query(text))[0];
  },
};
const STATEMENTS = readFileSync(new URL("direct-statements.txt", import.meta.url), "utf8");

for (const [, server, section] of STATEMENTS.matchAll(/^\[(\w+)\]\n((?:(?!\[).*\n)+)/gm)) {
  test(`${server}: the shared statements get their verdicts`, async (t) => {
    const rows = await SERVERS[server](t);
    await rows("INSERT INTO balance VALUES ('a', 1)");
    for (const [, verdict, text] of section.matchAll(/^(\w+) +(.*)/gm)) {
      if (verdict === "setup") {
        await rows(text);
        continue;
      }
      const expect = verdict === "runs" ? assert.doesNotReject : refused;
      await inXid(async () => {
        await expect(() => rows(text), text);
        await rows("BEGIN");
        await expect(() => rows(text), text);
        await rows("COMMIT");
      });
      assert.deepEqual(await rows("SELECT id FROM ledger WHERE account = 'direct'"), [], text);
    }
    await (await SERVERS[server](t))("DELETE FROM balance WHERE id = 'a'");
  });
}

const POSTGRES = {
  url: BARE,
  insert,
  list: (prefix) => emails(prefix, database),
  spellings: (id) => [
    "TABLE added",
    `EXPLAIN ANALYZE ${insert(id)}`,
    "DEALLOCATE ALL; PREPARE p AS SELECT 1 INTO created; EXPLAIN ANALYZE EXECUTE p",
    "SELECT 1 INTO created",
    `COPY (${insert(id)} RETURNING 1) TO STDOUT`,
    `DEALLOCATE ALL; PREPARE p AS ${insert(id)}; EXECUTE p`,
    `SELECT E'\\'', $a$'$a$; COMMIT; ${insert(id)}`,
    `/* /* */ SET */ ${insert(id)}`,
    `BEGIN READ WRITE; ${insert(id)}`,
    `DECLARE late CURSOR WITH HOLD FOR SELECT add_customer('${id}')`,
  ],
};
const MYSQL = {
  url: mysql.DIRECT,
  insert: mysql.insert,
  list: mysql.emails,
  spellings: (id) => [`COMMIT; ${mysql.insert(id)}`, `SELECT add_buyer('${id}')`],
};
/** Each driver, hooked before and after its login, and Prisma, which converts errors. */
const ON_POSTGRES = ["pg", "Knex", "Prisma", "postgres.js 3", "postgres.js 4"];
const CASES = [
  ...ON_POSTGRES.map((name) => [name, LIBRARIES[name], POSTGRES]),
  ...["mysql2", "Prisma"].map((name) => [`${name} on MySQL`, mysql.LIBRARIES[name], MYSQL]),
];

for (const [name, open, { url, insert, list, spellings }] of CASES) {
  test(`${name}: no write under an XID commits, and other work does`, async (t) => {
    const { run, begin } = await open(t, 1, url);
    const id = randomUUID();
    for (const text of [insert(id), ...spellings(id)]) {
      await refused(() => begin((tx) => inXid(() => run(text, tx))), text);
      await refused(() => inXid(() => run(text)), text);
    }
    await refused(() => inXid(() => begin((tx) => run(insert(id), tx))));
    await refused(() => detached(() => run(insert(id))));
    await inXid(() => local(() => run(insert(`${id} local`))));
    await run(insert(`${id} plain`));
    assert.deepEqual(await list(id), [`${id} local`, `${id} plain`]);
  });
}

for (const name of ON_POSTGRES) {
  const open = LIBRARIES[name];
  test(`${name}: reads need a read-only server, and the capture refuses only local`, async (t) => {
    const { run, begin } = await open(t, 1, CAPTURED);
    const id = randomUUID();
    const writePlainly = AsyncResource.bind(async (tx) => await run(insert(id), tx));
    const readAndWrite = async (tx) => {
      await run("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", tx);
      await local(() => run("SELECT 1", tx));
      await writePlainly(tx);
    };
    await inXid(() => begin(readAndWrite));
    await refused(() => local(() => run(insert(`${id} alone`))));
    await run("SELECT 1");
    await refused(() => begin((tx) => local(() => run(insert(`${id} inside`), tx))));
    await refused(() => local(() => run(insert(`${id} after`))));
    await job(() => run(insert(`${id} job`)));
    assert.deepEqual(await emails(id), [id, `${id} job`]);

    await refused(() => inXid(() => run("SELECT 1")));
    const reader = await open(t, 1, READ_ONLY);
    await inXid(() => reader.run("SELECT '; COMMIT' -- ; END"));
    const write = async (tx) => {
      await reader.run("SET TRANSACTION READ WRITE", tx);
      await reader.run(insert(id), tx);
    };
    await refused(() => inXid(() => reader.begin(write)));
  });
}

for (const [name, open] of Object.entries(mysql.LIBRARIES)) {
  test(`${name} on MySQL: reads need a read-only server, and a job writes`, async (t) => {
    const { run } = await open(t, 1, mysql.DIRECT);
    const id = randomUUID();
    await refused(() => inXid(() => run("SELECT 1")));
    await job(() => run(mysql.insert(id)));
    assert.deepEqual(await mysql.emails(id), [id]);
  });
}

test("the streams and prepared statements of mysql2 are guarded too", async (t) => {
  const pool = mysql.newPool(t, { connectionLimit: 1 }, mysql.DIRECT);
  // The pool replaces a connection that has refused a write.
  pool.pool.on("connection", (opened) => opened.query("SET SESSION TRANSACTION READ ONLY"));
  const id = randomUUID();
  const stream = (text) => pool.pool.query(text).stream().toArray();
  await inXid(async () => {
    assert.deepEqual(await stream("SELECT 1 AS one"), [{ one: 1 }]);
    await assert.rejects(stream(`SELECT add_buyer('${id}')`), { sqlState: "25006" });
    await assert.rejects(pool.execute("SELECT add_buyer(?)", [id]), saying(/25006|0A000/));
    await assert.rejects(pool.execute("SELECT missing"), /Unknown column/);
    assert.deepEqual((await pool.execute("SELECT ? AS one", ["1"]))[0], [{ one: "1" }]);
  });
  assert.deepEqual(await mysql.emails(id), []);
});

test("a standby that has been promoted is guarded", async (t) => {
  // A function that hides PostgreSQL's own gives the answer from before the promotion.
  await database.query(`CREATE SCHEMA IF NOT EXISTS standby;
    CREATE OR REPLACE FUNCTION standby.pg_is_in_recovery() RETURNS bool RETURN true`);
  const url = `${BARE}?options=-c%20search_path%3Dstandby,pg_catalog,public`;
  for (const name of ["pg", "Knex", "postgres.js 3", "postgres.js 4"]) {
    const { run } = await LIBRARIES[name](t, 1, url);
    // Knex is hooked after the login, so it stands for a promotion that is not reported yet.
    const write = name === "Knex" ? insert(randomUUID()) : "TABLE added";
    await refused(() => inXid(() => run(write)), name);
  }
});

test("the cursors of pg are guarded too", async (t) => {
  const client = await newPool(t, { connectionString: READ_ONLY }).connect();
  const read = (text) => inXid(() => client.query(new QueryStream(text)).toArray());
  await assert.rejects(read("TABLE added"), { code: "0A000" });
  assert.deepEqual(await read("SELECT 1 AS one"), [{ one: 1 }]);
  client.release();
});

for (const version of [3, 4]) {
  test(`the fragments, savepoints and reservations of postgres.js ${version} are guarded`, async (t) => {
    const sql = newPostgres(t, version, 1, READ_ONLY);
    const id = randomUUID();
    await inXid(async () => {
      await refused(sql`${sql.unsafe(`COMMIT; ${insert(id)}`)}`.simple());
      await sql.begin(async (tx) => {
        await tx`SELECT 1`;
        await refused(tx.savepoint((inner) => inner`TABLE added`));
        await tx`SELECT 1`.cursor(() => {});
      });
      const reserved = await sql.reserve();
      await assert.rejects(reserved`TABLE added`, { code: "0A000" });
      await reserved`SELECT 1`;
      reserved.release();
    });
    await sql.begin("READ WRITE", (tx) => tx.unsafe(insert(id)));
    assert.deepEqual(await emails(id, database), [id]);
  });
}
