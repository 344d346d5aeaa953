// The database libraries behind one interface, for the tests that each of them must pass.

import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import * as accede from "accede";
import { drizzle } from "drizzle-orm/node-postgres";
import { drizzle as drizzleOnPostgres } from "drizzle-orm/postgres-js";
import knex from "knex";
import postgres4 from "postgres";
import postgres3 from "postgres3";
import { Sequelize } from "sequelize";
import { DataSource } from "typeorm";

import { connectionString, locally, newPool } from "./support.js";

export const POSTGRES_JS = { 3: postgres3, 4: postgres4 };

export function newPrisma(t, max = 2, url = connectionString) {
  const adapter = new PrismaPg({ connectionString: url, max });
  const transactionOptions = { maxWait: 60_000, timeout: 60_000 };
  const log = [{ level: "query", emit: "event" }];
  const prisma = accede.instrumentPrisma(new PrismaClient({ adapter, transactionOptions, log }));
  t.after(() => prisma.$disconnect());
  return prisma;
}

export function newPostgres(t, version, max = 2, url = connectionString) {
  const sql = accede.instrumentPostgres(POSTGRES_JS[version](url, { max }));
  t.after(() => sql.end({ timeout: 5 }));
  return sql;
}

const onDrizzle = (db) => ({
  run: (text, tx = db) => tx.execute(text),
  begin: (work) => db.transaction(work),
});

const onPostgres = (sql) => ({
  run: (text, tx = sql) => tx.unsafe(text),
  begin: (work) => sql.begin(work),
});

/**
 * Each opens a pool of `max` connections to `url`. `begin(work)` runs `work(tx)` in a local
 * transaction, and `run(text, tx)` runs a statement there, or in autocommit mode without `tx`.
 */
export const LIBRARIES = {
  pg(t, max, url = connectionString) {
    const pool = newPool(t, { max, connectionString: url });
    return { run: (text, tx = pool) => tx.query(text), begin: (work) => locally(pool, work) };
  },
  Knex(t, max, url = connectionString) {
    const config = { client: "pg", connection: url, pool: { min: 0, max } };
    const db = accede.instrumentKnex(knex(config));
    t.after(() => db.destroy());
    const copy = db.withUserParams({});
    return { run: (text, tx = copy) => tx.raw(text), begin: (work) => db.transaction(work) };
  },
  Sequelize(t, max, url = connectionString) {
    const options = { logging: false, pool: { max } };
    const db = accede.instrumentSequelize(new Sequelize(url, options));
    t.after(() => db.close());
    return {
      run: (text, transaction) => db.query(text, { transaction }),
      begin: (work) => db.transaction({ isolationLevel: "READ COMMITTED" }, work),
    };
  },
  Prisma(t, max, url) {
    const db = newPrisma(t, max, url);
    return {
      run: (text, tx = db) => tx.$executeRawUnsafe(text),
      begin: (work) => db.$transaction(work),
    };
  },
  async TypeORM(t, poolSize, url = connectionString) {
    const source = new DataSource({ type: "postgres", url, poolSize });
    const db = await accede.instrumentTypeOrm(source).initialize();
    t.after(() => db.destroy());
    return { run: (text, tx = db) => tx.query(text), begin: (work) => db.transaction(work) };
  },
  Drizzle: (t, max, url = connectionString) =>
    onDrizzle(drizzle(newPool(t, { max, connectionString: url }))),
  "Drizzle on postgres.js": (t, max, url) =>
    onDrizzle(drizzleOnPostgres(newPostgres(t, 3, max, url))),
  "postgres.js 3": (t, max, url) => onPostgres(newPostgres(t, 3, max, url)),
  "postgres.js 4": (t, max, url) => onPostgres(newPostgres(t, 4, max, url)),
};
