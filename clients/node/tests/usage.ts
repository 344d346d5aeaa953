// Compiled but never run: the package's types must fit the real libraries, and keep theirs.

import * as grpc from "@grpc/grpc-js";
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import * as accede from "accede";
import { type Environment, startEnvironment } from "accede/testing";
import axios, { type AxiosInstance } from "axios";
import { drizzle as drizzleOnMysql } from "drizzle-orm/mysql2";
import { drizzle } from "drizzle-orm/node-postgres";
import express from "express";
import fastify from "fastify";
import knex from "knex";
import type { Kysely } from "kysely";
import mysql from "mysql2";
import mysqlPromise from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import { Sequelize } from "sequelize";
import { DataSource } from "typeorm";

accede.instrumentPg(pg);
export const pool: pg.Pool = accede.instrumentPg(new pg.Pool());
export const client: pg.Client = accede.instrumentPg(new pg.Client());
export const source: DataSource = accede.instrumentTypeOrm(new DataSource({ type: "postgres" }));
const prisma = accede.instrumentPrisma(new PrismaClient({ adapter: new PrismaPg({}) }));
export const count: number = await accede.transaction("count", () => prisma.customer.count());
await accede.transaction("retried", () => pool.query("SELECT 1"), { retries: 3 });

await accede.publish(await pool.connect(), "t", { order: 17 }, { key: 17 });
await accede.publish(source.createQueryRunner(), "t", "");
await source.transaction((manager) => accede.publish(manager, "t", ""));
const verifier = new accede.Verifier([]);
express().post("/", (request) =>
  prisma.$transaction((local) => accede.receive(local, verifier, "s", request)),
);
verifier.verify({ headers: new Headers(), body: new ArrayBuffer(0) });

await accede.instrumentKnex(knex({})).transaction((tx) => accede.publish(tx, "t", ""));
await accede.instrumentSequelize(new Sequelize()).transaction((tx) => accede.publish(tx, "t", ""));
await accede.instrumentPostgres(postgres()).begin((tx) => accede.publish(tx, "t", ""));
await drizzle(pool).transaction((tx) => accede.publish(tx, "t", ""));
declare const kysely: Kysely<object>;
await kysely.transaction().execute((trx) => accede.publish(trx, "t", ""));

const store: mysqlPromise.Pool = accede.instrumentMysql2(mysqlPromise.createPool(""));
const callbacks: mysql.Pool = accede.instrumentMysql2(mysql.createPool(""));
export const cluster: mysql.PoolCluster = accede.instrumentMysql2(mysql.createPoolCluster());
await accede.publish(accede.instrumentMysql2(mysql.createConnection("")), "t", "");
await accede.publish(accede.instrumentMysql2(await mysqlPromise.createConnection("")), "t", "");
await accede.publish(await store.getConnection(), "t", "");
await drizzleOnMysql(store).transaction((tx) => accede.publish(tx, "t", ""));

await fastify().register(accede.fastifyPlugin, { localByDefault: true });
export const api: AxiosInstance = accede.instrumentAxios(axios.create(), { allow: [404] });
export const strictFetch: typeof fetch = accede.instrumentFetch({ strict: true });
new grpc.Server({ interceptors: [accede.grpcServerInterceptor()] });
export const options: grpc.ClientOptions = { interceptors: [accede.grpcClientInterceptor()] };
export const released: accede.Outcome[] = ["rolled-back", accede.Outcome.ROLLED_BACK];

const actions = new accede.Actions("http://127.0.0.1/accede", { secret: ["a", "b"] });
const charge = actions.define("charge", {
  run: (call, cents: number) => Promise.resolve(`${call.key} ${cents}`),
  confirm: ({ result }, cents) => result.length + cents,
  // @ts-expect-error -- a cancel may not know the result
  cancel: ({ result }) => result.length,
});
export const payment: string = await charge(4200);
// @ts-expect-error -- the input is a number
await charge("4200");
await actions.define("ping", { run: (call) => call.fence(client), cancel: () => undefined })();
express().use("/accede", actions.handler());
await fastify().register(actions.fastifyPlugin(), { prefix: "/accede" });
await accede.runSaga("trip", [charge.step(1), accede.remoteStep("http://127.0.0.1", "a")]);
export const token: bigint = await accede.lock("month-end", (held) => held.token);
export const databases: accede.KeyDatabase[] = [
  pool,
  prisma,
  source,
  knex({}),
  new Sequelize(),
  postgres(),
  store,
  callbacks,
];
await accede.transaction("keyed", () => 1, { key: undefined, request: {}, database: pool });
export const done: number = await accede.job(() => prisma.customer.count());
export const environment: Environment = await startEnvironment({ mode: "held" });

// @ts-expect-error -- a URL is no pool
accede.instrumentPg("postgres://");
