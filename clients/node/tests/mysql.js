// The tables, and the libraries behind the interface of libraries.js, for MySQL and MariaDB.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, before } from "node:test";

import { PrismaMariaDb } from "@prisma/adapter-mariadb";
import * as accede from "accede";
import { drizzle } from "drizzle-orm/mysql2";
import knex from "knex";
import mysql from "mysql2/promise";
import { Sequelize } from "sequelize";
import { DataSource } from "typeorm";

import { PrismaClient } from "./generated/index.js";
import { checkXidsStayApart, eventually, rolledBack } from "./support.js";

export const { ACCEDE_TEST_MYSQL_PROXY_URL: PROXY, ACCEDE_TEST_MYSQL_DIRECT_URL: DIRECT } =
  process.env;
export const direct = mysql.createPool(DIRECT);
export const rows = async (sql, values) => (await direct.query(sql, values))[0];
export const insert = (email) => `INSERT INTO buyer (email) VALUES ('${email}')`;
export const visit = (email) => `UPDATE buyer SET visits = visits + 1 WHERE email = '${email}'`;

before(async () => {
  await direct.query(`CREATE TABLE IF NOT EXISTS buyer (
    id int AUTO_INCREMENT PRIMARY KEY, email varchar(100) NOT NULL UNIQUE,
    visits int NOT NULL DEFAULT 0,
    updated timestamp(6) NOT NULL DEFAULT current_timestamp(6) ON UPDATE current_timestamp(6))`);
  await direct.query(`CREATE TABLE IF NOT EXISTS purchase (
    id int AUTO_INCREMENT PRIMARY KEY, total int NOT NULL, buyer_id int NOT NULL,
    FOREIGN KEY (buyer_id) REFERENCES buyer (id) ON DELETE CASCADE)`);
});
after(() => direct.end());

/** The buyers whose address starts with `prefix`. */
export async function emails(prefix) {
  const found = await rows("SELECT email FROM buyer WHERE email LIKE ?", [`${prefix}%`]);
  return found.map((row) => row.email).sort();
}

export function awaitEmails(prefix, expected) {
  return eventually(async () => assert.deepEqual(await emails(prefix), expected));
}

export function checkXids(ways) {
  return checkXidsStayApart(ways, { list: emails });
}

/**
 * `work(email)` gets a buyer with a purchase, and must change both tables. A global rollback must
 * restore them, and after a global commit they must stay as the work left them.
 */
export async function checkCommitAndRollback(work) {
  const email = randomUUID();
  const { insertId } = await rows(insert(email));
  await rows("INSERT INTO purchase (total, buyer_id) VALUES (7, ?)", [insertId]);
  const snapshot = () =>
    Promise.all(["buyer", "purchase"].map((name) => rows(`SELECT * FROM ${name} ORDER BY id`)));
  const original = await snapshot();
  const change = async () => {
    await work(email);
    const changed = await snapshot();
    for (const table of [0, 1]) assert.notDeepEqual(changed[table], original[table]);
    return changed;
  };
  await rolledBack(change);
  await eventually(async () => assert.deepEqual(await snapshot(), original));
  let xid;
  const changed = await accede.transaction("test", (given) => ((xid = given), change()));
  assert.equal(await accede.outcome(xid), "committed");
  assert.deepEqual(await snapshot(), changed);
}

/**
 * Returns two statements. A local transaction that runs both becomes the victim of a deadlock at the
 * second, the first time only. Call `isFirstDone` between them.
 */
export async function deadlock(t) {
  const [mine, theirs] = [randomUUID(), randomUUID()];
  for (const email of [mine, theirs]) await rows(insert(email));
  const rival = await direct.getConnection();
  t.after(() => rival.destroy());
  // Otherwise it locks the gap before its row too, into which a test's random email may fall.
  await rival.query("SET TRANSACTION ISOLATION LEVEL READ COMMITTED");
  await rival.beginTransaction();
  // The server rolls back the transaction that has written less.
  const ballast = Array.from({ length: 50 }, (_, number) => [`${theirs} ${number}`]);
  await rival.query("INSERT INTO buyer (email) VALUES ?", [ballast]);
  await rival.query(visit(theirs));
  let closed;
  return {
    first: visit(mine),
    second: visit(theirs),
    isFirstDone: () => void (closed ??= rival.query(visit(mine)).then(() => rival.rollback())),
    visits: async () => {
      await closed;
      const sql = "SELECT visits FROM buyer WHERE email IN (?) ORDER BY id";
      return (await rows(sql, [[mine, theirs]])).map((row) => row.visits);
    },
  };
}

export function newPool(t, options, uri = PROXY) {
  const pool = accede.instrumentMysql2(mysql.createPool({ uri, connectionLimit: 2, ...options }));
  t.after(() => pool.end());
  return pool;
}

/** Runs `work(connection)` in a local transaction. */
export async function locally(pool, work) {
  const connection = await pool.getConnection();
  try {
    await connection.beginTransaction();
    const result = await work(connection);
    await connection.commit();
    return result;
  } catch (error) {
    await connection.rollback().catch(() => {});
    throw error;
  } finally {
    connection.release();
  }
}

export function newPrisma(t, max = 2, url = PROXY) {
  const adapter = new PrismaMariaDb(`${url}?connectionLimit=${max}&allowPublicKeyRetrieval=true`);
  const transactionOptions = { maxWait: 60_000, timeout: 60_000 };
  const prisma = accede.instrumentPrisma(new PrismaClient({ adapter, transactionOptions }));
  t.after(() => prisma.$disconnect());
  return prisma;
}

export function newSequelize(t, dialect, max = 2, url = PROXY, more = {}) {
  const dialectOptions = dialect === "mariadb" ? { allowPublicKeyRetrieval: true } : {};
  const options = { logging: false, pool: { max }, dialectOptions, ...more };
  const db = accede.instrumentSequelize(new Sequelize(url.replace("mysql", dialect), options));
  t.after(() => db.close());
  return db;
}

export async function newTypeOrm(t, poolSize = 2, url = PROXY, entities = []) {
  const source = new DataSource({ type: "mysql", url, poolSize, entities });
  const db = await accede.instrumentTypeOrm(source).initialize();
  t.after(() => db.destroy());
  return db;
}

const onSequelize = (dialect) => (t, max, url) => {
  const db = newSequelize(t, dialect, max, url);
  return {
    db,
    // With version 3 of the driver mariadb, Sequelize 6 fails on a read without this type.
    run: (text, transaction) =>
      db.query(text, { transaction, type: text.startsWith("SELECT") ? "SELECT" : "RAW" }),
    begin: (work) => db.transaction({ isolationLevel: "READ COMMITTED" }, work),
  };
};

/** `db` can keep the results of idempotency keys. */
export const LIBRARIES = {
  mysql2(t, connectionLimit, url) {
    const db = newPool(t, { connectionLimit }, url);
    return { db, run: (text, tx = db) => tx.query(text), begin: (work) => locally(db, work) };
  },
  Knex(t, max, url = PROXY) {
    const config = { client: "mysql2", connection: url, pool: { min: 0, max } };
    const db = accede.instrumentKnex(knex(config));
    t.after(() => db.destroy());
    return { db, run: (text, tx = db) => tx.raw(text), begin: (work) => db.transaction(work) };
  },
  Drizzle(t, connectionLimit, url) {
    const db = drizzle(newPool(t, { connectionLimit }, url));
    return {
      db: db.$client,
      run: (text, tx = db) => tx.execute(text),
      begin: (work) => db.transaction(work),
    };
  },
  "Sequelize on mysql2": onSequelize("mysql"),
  "Sequelize on mariadb": onSequelize("mariadb"),
  Prisma(t, max, url) {
    const db = newPrisma(t, max, url);
    return {
      db,
      run: (text, tx = db) => tx.$executeRawUnsafe(text),
      begin: (work) => db.$transaction(work, { isolationLevel: "ReadCommitted" }),
    };
  },
  async TypeORM(t, max, url) {
    const db = await newTypeOrm(t, max, url);
    return { db, run: (text, tx = db) => tx.query(text), begin: (work) => db.transaction(work) };
  },
};
