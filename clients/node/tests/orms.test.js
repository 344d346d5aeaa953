import assert from "node:assert/strict";
import { test } from "node:test";

import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import {
  instrumentKnex,
  instrumentMysql2,
  instrumentPg,
  instrumentPostgres,
  instrumentPrisma,
  instrumentSequelize,
  instrumentTypeOrm,
  transaction,
} from "accede";
import { drizzle } from "drizzle-orm/node-postgres";
import { pgTable, serial, text } from "drizzle-orm/pg-core";
import knex from "knex";
import pg from "pg";
import { DataSource, EntitySchema } from "typeorm";

import { newPrisma } from "./libraries.js";
import { occupyGate } from "./rush.js";
import {
  awaitEmails,
  barrier,
  checkXidsStayApart,
  connectionString,
  rolledBack,
} from "./support.js";

test("Prisma keeps XIDs apart", async (t) => {
  const prisma = newPrisma(t);
  const extended = prisma.$extends({ query: { $allOperations: ({ args, query }) => query(args) } });
  const add = (db, email) => db.customer.create({ data: { email } });
  await checkXidsStayApart([
    (email) => add(prisma, email),
    (email) => prisma.customer.create({ data: { email, placed: { create: [{ total: 1 }] } } }),
    (email) => prisma.$executeRaw`INSERT INTO customer (email) VALUES (${email})`,
    (email) => prisma.$transaction([add(prisma, email), prisma.customer.count()]),
    (email) => extended.$transaction([add(extended, email)]),
    (email) => prisma.$transaction((local) => local.$transaction((inner) => add(inner, email))),
    async (email) => {
      // A read that opens the tick's batch must not pass its XID to the writes of others.
      const read = prisma.customer.findUnique({ where: { id: 2 } }).then();
      await prisma.$transaction([add(prisma, email)]).finally(() => read);
    },
  ]);
});

test("Prisma's interactive transactions keep their XIDs when they query in one tick", async (t) => {
  const prisma = newPrisma(t);
  const together = barrier(2);
  const add = (email) =>
    prisma.$transaction(async (local) => {
      await together();
      await local.customer.create({ data: { email } });
    });
  await Promise.all([
    transaction("test", () => add("tick kept")),
    rolledBack(() => add("tick undone")),
  ]);
  await awaitEmails("tick", ["tick kept"]);
});

test("Prisma batches findUnique within a transaction, but not across two", async (t) => {
  const prisma = newPrisma(t);
  const selects = [];
  prisma.$on("query", ({ query }) => selects.push(query));
  const together = barrier(3);
  const read = async () => {
    await together();
    const found = await Promise.all(
      [2, 3].map((id) => prisma.customer.findUnique({ where: { id } })),
    );
    assert.deepEqual(
      found.map(({ email }) => email),
      ["c2", "c3"],
    );
  };
  await Promise.all([transaction("test", read), transaction("test", read), read()]);
  assert.equal(selects.length, 3);
});

test("a lazy query runs in the transaction that returns it, also after a reconnect", async (t) => {
  const prisma = newPrisma(t);
  for (const email of ["lazy 1", "lazy 2"]) {
    await transaction("test", () => prisma.customer.create({ data: { email } }));
    await prisma.$disconnect();
  }
  await awaitEmails("lazy", ["lazy 1", "lazy 2"]);
});

test("Drizzle keeps XIDs apart", async (t) => {
  const customer = pgTable("customer", { id: serial().primaryKey(), email: text() });
  const db = drizzle(instrumentPg(new pg.Pool({ connectionString, max: 2 })));
  t.after(() => db.$client.end());
  const add = (db, email) => db.insert(customer).values({ email });
  await checkXidsStayApart([
    (email) => add(db, email),
    (email) => db.transaction((local) => local.transaction((inner) => add(inner, email))),
    (email) => db.transaction((local) => add(local, email), { isolationLevel: "repeatable read" }),
  ]);
});

test("TypeORM keeps XIDs apart", async (t) => {
  const columns = { id: { type: Number, primary: true, generated: true }, email: { type: String } };
  const customer = new EntitySchema({ name: "customer", columns });
  const options = { type: "postgres", url: connectionString, poolSize: 2, entities: [customer] };
  const db = await instrumentTypeOrm(new DataSource(options)).initialize();
  t.after(() => db.destroy());
  await checkXidsStayApart([
    (email) => db.getRepository(customer).save({ email }),
    (email) => db.getRepository(customer).insert({ email }),
    (email) => db.transaction((local) => local.transaction((tx) => tx.save(customer, { email }))),
  ]);
});

test("what cannot be instrumented is refused", () => {
  assert.throws(() => instrumentPg(new DataSource({ type: "postgres" })), /takes a pg.Pool/);
  assert.throws(() => instrumentPrisma({ _clientVersion: "6.19.0" }), /Prisma 7, not 6.19.0/);
  const adapter = Object.assign(new PrismaPg({ connectionString }), { adapterName: "other" });
  assert.throws(() => instrumentPrisma(new PrismaClient({ adapter })), /@prisma\/adapter-pg/);
  assert.throws(() => instrumentTypeOrm({ options: { type: "sqlite" } }), /not "sqlite"/);
  assert.throws(() => instrumentKnex(knex({ client: "mariadb" })), /not "mariadb"/);
  assert.throws(() => instrumentSequelize({ getDialect: () => "sqlite" }), /not "sqlite"/);
  assert.throws(() => instrumentMysql2(new pg.Pool()), /of mysql2/);
  assert.throws(() => instrumentPostgres(new pg.Pool()), /result of postgres/);
});

test("Prisma's maxWait does not run at the pool gate", async (t) => {
  const prisma = newPrisma(t, 3);
  const read = (tx = prisma) => tx.$executeRaw`SELECT 1`;
  const { coordinator, reported, leave } = await occupyGate(t, read);
  const maxWait = 54_321;
  const timers = t.mock.method(globalThis, "setTimeout");
  const started = () => timers.mock.calls.filter((call) => call.arguments[1] === maxWait).length;
  const order = coordinator.transaction("test", () =>
    Promise.all([read, [read(), read()]].map((work) => prisma.$transaction(work, { maxWait }))),
  );
  await reported;
  const early = started();
  await Promise.all([leave(), order]);
  assert.deepEqual([early, started()], [0, 2]);
});
