// Compiled but never run: the package's types must fit the real libraries, and keep theirs.

import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import * as accede from "accede";
import express from "express";
import pg from "pg";
import { DataSource } from "typeorm";

accede.instrumentPg(pg);
export const pool: pg.Pool = accede.instrumentPg(new pg.Pool());
export const client: pg.Client = accede.instrumentPg(new pg.Client());
export const source: DataSource = accede.instrumentTypeOrm(new DataSource({ type: "postgres" }));
const prisma = accede.instrumentPrisma(new PrismaClient({ adapter: new PrismaPg({}) }));
export const count: number = await accede.transaction("count", () => prisma.customer.count());

await accede.publish(await pool.connect(), "t", { order: 17 }, { key: 17 });
await accede.publish(source.createQueryRunner(), "t", "");
await source.transaction((manager) => accede.publish(manager, "t", ""));
const verifier = new accede.Verifier([]);
express().post("/", (request) =>
  prisma.$transaction((local) => accede.receive(local, verifier, "s", request)),
);
verifier.verify({ headers: new Headers(), body: new ArrayBuffer(0) });

// @ts-expect-error -- a URL is no pool
accede.instrumentPg("postgres://");
