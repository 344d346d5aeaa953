import assert from "node:assert/strict";
import { test } from "node:test";

import { instrumentKnex, local, transaction } from "accede";
import { eq } from "drizzle-orm";
import { int, mysqlTable, varchar } from "drizzle-orm/mysql-core";
import { drizzle } from "drizzle-orm/mysql2";
import knex from "knex";
import { DataTypes } from "sequelize";
import { EntitySchema } from "typeorm";

import {
  checkCommitAndRollback,
  checkXids,
  deadlock,
  DIRECT,
  newPool,
  newPrisma,
  newSequelize,
  newTypeOrm,
  PROXY,
} from "./mysql.js";

const undone = (promise) => assert.rejects(promise, /undo this/);
const undo = () => assert.fail("undo this");

test("Prisma commits and rolls back exactly on MySQL", async (t) => {
  const prisma = newPrisma(t);
  await checkCommitAndRollback(async (email) => {
    const placed = { create: [{ total: 1 }, { total: 2 }] };
    const { id } = await prisma.buyer.create({ data: { email: `${email} new`, placed } });
    await prisma.purchase.createMany({ data: [3, 4].map((total) => ({ total, buyer_id: id })) });
    await prisma.purchase.updateMany({ where: { buyer: { email } }, data: { total: 9 } });
    await prisma.$transaction(async (tx) => {
      const update = { visits: { increment: 1 } };
      await tx.buyer.upsert({ where: { email }, create: { email }, update });
      await undone(tx.$transaction((inner) => inner.buyer.delete({ where: { id } }).then(undo)));
      await tx.buyer.createMany({ data: [{ email }], skipDuplicates: true });
      await tx.buyer.delete({ where: { email } });
    });
    assert.equal(await prisma.purchase.count({ where: { buyer_id: id } }), 4);
  });
});

test("Prisma keeps XIDs apart on MySQL, also after a reconnect", async (t) => {
  const prisma = newPrisma(t);
  const add = (db, email) => db.buyer.create({ data: { email } });
  await transaction("test", () => prisma.buyer.count());
  await prisma.$disconnect();
  await checkXids([
    (email) => add(prisma, email),
    (email) => prisma.$executeRaw`INSERT INTO buyer (email) VALUES (${email})`,
    (email) => prisma.$transaction((tx) => tx.$transaction((inner) => add(inner, email))),
    async (email) => {
      // A read that opens the tick's batch must not pass its XID to the writes of others.
      const read = prisma.buyer.findUnique({ where: { id: 1 } }).then();
      await prisma.$transaction([add(prisma, email)]).finally(() => read);
    },
  ]);
});

for (const dialect of ["mysql", "mariadb"]) {
  test(`Sequelize commits and rolls back exactly with the dialect ${dialect}`, async (t) => {
    const db = newSequelize(t, dialect);
    const options = { timestamps: false, freezeTableName: true };
    const columns = { email: { type: DataTypes.STRING, unique: true }, visits: DataTypes.INTEGER };
    const Buyer = db.define("buyer", columns, options);
    const Purchase = db.define("purchase", { total: DataTypes.INTEGER }, options);
    Buyer.hasMany(Purchase, { foreignKey: "buyer_id" });
    await checkCommitAndRollback(async (email) => {
      const values = { email: `${email} new`, purchases: [{ total: 1 }] };
      const { id } = await Buyer.create(values, { include: Purchase });
      await Purchase.bulkCreate([2, 3].map((total) => ({ total, buyer_id: id })));
      await Buyer.upsert({ email, visits: 5 });
      await Buyer.findOrCreate({ where: { email: `${email} found` } });
      await db.transaction(async (transaction) => {
        const buyer = await Buyer.findOne({ where: { email }, lock: true, transaction });
        await buyer.increment("visits", { transaction });
        const remove = (inner) => Buyer.destroy({ where: { id }, transaction: inner }).then(undo);
        await undone(db.transaction({ transaction }, remove));
        await buyer.destroy({ transaction });
      });
      assert.equal(await Purchase.count({ where: { buyer_id: id } }), 3);
    });
  });
}

test("Sequelize reads from a replica without a proxy", async (t) => {
  const [write, replica] = [PROXY, DIRECT].map((url) => {
    const { port, username, password } = new URL(url);
    return { host: "127.0.0.1", port, username, password };
  });
  const db = newSequelize(t, "mysql", 2, PROXY, { replication: { write, read: [replica] } });
  await transaction("test", async (xid) => {
    const [{ user }] = await db.query("SELECT USER() AS user", { type: "SELECT" });
    assert.match(user, /^root@/);
    const [shown] = await db.query("SHOW accede.xid", { type: "SELECT", useMaster: true });
    assert.deepEqual(Object.values(shown), [xid]);
  });
});

test("TypeORM commits and rolls back exactly on MySQL", async (t) => {
  const id = { type: Number, primary: true, generated: true };
  const [number, email] = [{ type: Number, default: 0 }, { type: String }];
  const buyer = new EntitySchema({ name: "buyer", columns: { id, email, visits: number } });
  const columns = { id, total: number, buyer_id: number };
  const purchase = new EntitySchema({ name: "purchase", columns });
  const db = await newTypeOrm(t, 2, PROXY, [buyer, purchase]);
  await checkCommitAndRollback(async (email) => {
    const { id } = await db.manager.save(buyer, { email: `${email} new` });
    const purchases = [1, 2].map((total) => ({ total, buyer_id: id }));
    await db.manager.save(purchase, purchases);
    await db.manager.upsert(buyer, { email, visits: 5 }, ["email"]);
    await db.transaction(async (tx) => {
      const lock = { mode: "pessimistic_write" };
      const found = await tx.findOne(buyer, { where: { email }, lock });
      await tx.increment(buyer, { email }, "visits", 1);
      await undone(tx.transaction((inner) => inner.delete(buyer, { id }).then(undo)));
      await tx.remove(buyer, found);
    });
    assert.equal(await db.manager.countBy(purchase, { buyer_id: id }), 2);
  });
});

test("TypeORM's connection is usable after a deadlock in a savepoint", async (t) => {
  const db = await newTypeOrm(t, 1);
  const { first, second, isFirstDone, visits } = await deadlock(t);
  const work = async (tx) => {
    await tx.query(first);
    isFirstDone();
    await tx.transaction((inner) => inner.query(second));
  };
  await assert.rejects(local(() => db.transaction(work)), { errno: 1213 });
  await transaction("test", () => db.query(first));
  assert.deepEqual(await visits(), [1, 0]);
});

test("Knex commits and rolls back exactly on MySQL", async (t) => {
  const db = instrumentKnex(knex({ client: "mysql2", connection: PROXY }));
  t.after(() => db.destroy());
  await checkCommitAndRollback(async (email) => {
    const [id] = await db("buyer").insert({ email: `${email} new` });
    await db("purchase").insert([1, 2].map((total) => ({ total, buyer_id: id })));
    await db("buyer").insert({ email, visits: 5 }).onConflict("email").merge();
    await db.transaction(async (tx) => {
      await undone(tx.transaction((inner) => inner("buyer").where({ id }).delete().then(undo)));
      await tx("buyer").where({ email }).delete();
    });
    assert.equal((await db("purchase").where({ buyer_id: id })).length, 2);
  });
});

test("Drizzle commits and rolls back exactly on MySQL", async (t) => {
  const columns = { id: int().primaryKey().autoincrement(), email: varchar({ length: 100 }) };
  const buyer = mysqlTable("buyer", { ...columns, visits: int() });
  const db = drizzle(newPool(t));
  await checkCommitAndRollback(async (email) => {
    await db.insert(buyer).values({ email: `${email} new` });
    const set = { visits: 5 };
    await db.insert(buyer).values({ email }).onDuplicateKeyUpdate({ set });
    await db.transaction((tx) => tx.delete(buyer).where(eq(buyer.email, email)));
  });
});
