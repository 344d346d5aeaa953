import assert from "node:assert/strict";
import { test } from "node:test";

import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import { defineContract, postgres15, postgresDriver } from "@prisma/orm-postgres/contract-builder";
import prisma8 from "@prisma/orm-postgres/runtime";
import {
  instrumentKnex,
  instrumentMysql2,
  instrumentPg,
  instrumentPostgres,
  instrumentPrisma,
  instrumentSequelize,
  instrumentTypeOrm,
  publish,
  retry,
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
  newPool,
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
    (email) =>
      prisma.$transaction([add(prisma, email), prisma.customer.count({ where: { email } })]),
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

function newPrisma8(t) {
  const requiredCapabilities = [...postgres15, ...postgresDriver];
  const contract = defineContract({ requiredCapabilities }, ({ field, model, type }) => {
    const fields = { email: field.column(type.String()).id() };
    return { models: { customer: model("customer", { fields }) } };
  });
  return prisma8({ contract, pg: newPool(t) });
}

test("Prisma 8 keeps XIDs apart on an instrumented pool", async (t) => {
  const db = newPrisma8(t);
  await checkXidsStayApart([
    (email) => db.orm.public.customer.create({ email }),
    (email) => db.orm.public.customer.createAll([{ email }]),
    (email) => db.transaction((tx) => tx.orm.public.customer.create({ email })),
  ]);
});

test("retry finds a conflict in the errors of Prisma 8, and publish refuses its transaction", async (t) => {
  const db = newPrisma8(t);
  const conflict = db.raw.sql`DO $$ BEGIN RAISE serialization_failure; END $$`.affectedCount();
  const attempts = [() => db.transaction((tx) => tx.execute(conflict.build())), () => "done"];
  assert.equal(await retry(() => attempts.shift()()), "done");
  const publishing = db.transaction((tx) => publish(tx, "topic", "text"));
  await assert.rejects(publishing, { name: "MessageError" });
  assert.throws(() => instrumentPrisma(db), /give Prisma 8 an instrumented pg.Pool/);
});

test("a Web Lock's callback, and the lazy query that it returns, keep their XID", async (t) => {
  const prisma = newPrisma(t);
  const add = (email) => prisma.customer.create({ data: { email } });
  await checkXidsStayApart([
    (email) => navigator.locks.request("customers", () => add(email)),
    (email) => navigator.locks.request("customers", {}, async () => await add(email)),
  ]);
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
