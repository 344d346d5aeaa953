import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHmac, randomUUID } from "node:crypto";
import { once } from "node:events";
import { after, test } from "node:test";
import { inspect } from "node:util";

import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";
import { instrumentPg, local, publish, receive, record, Verifier, withXid } from "accede";
import express from "express";
import pg from "pg";
import { DataSource } from "typeorm";

import { connectionString, direct, eventually, locally, XID } from "./support.js";

const RECEIVER = process.env.ACCEDE_TEST_RECEIVER;
/** For the libraries that are not instrumented. */
const PROXY = `${connectionString}?options=-c%20accede.xid%3Dlocal`;
const SECRETS = process.env.ACCEDE_TEST_SECRETS.split(" ");
const OTHER_SECRET = `whsec_${"A".repeat(32)}`;
const AWKWARD = 'C:\\tmp \\x41 "quoted" it\'s %41 $1 ? + \n\u00e9\u4e16\u{1f600}';
const verifier = new Verifier(SECRETS);

const pool = instrumentPg(new pg.Pool({ connectionString }));
const prisma = new PrismaClient({
  adapter: new PrismaPg({ connectionString: PROXY }),
  transactionOptions: { maxWait: 60_000, timeout: 60_000 },
});
const typeorm = await new DataSource({ type: "postgres", url: PROXY }).initialize();
const mariadb = await new DataSource({
  type: "mariadb",
  url: process.env.ACCEDE_TEST_MARIADB_URL,
  charset: "utf8mb4",
}).initialize();

const app = express().set("env", "test");
const server = app.listen(new URL(RECEIVER).port, "127.0.0.1");
await once(server, "listening");
after(async () => {
  server.close().closeAllConnections();
  await Promise.all([pool.end(), prisma.$disconnect(), typeorm.destroy(), mariadb.destroy()]);
});

/** Returns a new topic, whose requests go to `handle`. That resolves to the response's status. */
function subscribe(handle) {
  const topic = randomUUID();
  app.post(`/${topic}`, express.raw({ type: () => true }), async (request, response) => {
    response.sendStatus((await handle(request)) ?? 204);
  });
  const command = ["subscription", "add", topic, topic, "--url", `${RECEIVER}/${topic}`];
  execFileSync(process.env.ACCEDE_TEST_DAEMON, command, { stdio: "pipe" });
  return topic;
}

function inPg(from, work) {
  const inTransaction = (client) => work(client, async (sql) => (await client.query(sql)).rows);
  return local(() => locally(from, inTransaction));
}

/** Each runs `work(tx, sql)` in a local transaction. */
const STACKS = {
  pg: (work) => inPg(pool, work),
  "pg without the proxy": (work) => inPg(direct, work),
  Prisma: (work) =>
    prisma.$extends({}).$transaction((tx) => work(tx, (sql) => tx.$queryRawUnsafe(sql))),
  TypeORM: (work) => typeorm.transaction((tx) => work(tx, (sql) => tx.query(sql))),
  "TypeORM on MariaDB": (work) =>
    mariadb.transaction((tx) => work(tx.queryRunner, (sql) => tx.query(sql))),
};

for (const [name, inTransaction] of Object.entries(STACKS)) {
  test(`${name}: committed messages take effect once and in order`, async () => {
    const query = (text) => inTransaction((_, sql) => sql(text));
    const accounts = [randomUUID(), randomUUID()];
    const abort = new Error("changed my mind");
    const received = [];
    let duplicates = 0;
    const topic = subscribe((request) =>
      inTransaction(async (tx, sql) => {
        const message = await receive(tx, verifier, topic, request);
        if (!message) return void duplicates++;
        received.push(message);
        const { version } = JSON.parse(message.body);
        await sql(`INSERT INTO ledger (account, version) VALUES ('${message.key}', ${version})`);
        if (request.get("accede-attempt") !== "1") return 204;
        if (version === 1) throw abort;
        // As if the response were lost after the commit.
        return version === 2 ? 500 : 204;
      }),
    );
    await query(`INSERT INTO balance VALUES ('${accounts[0]}', 0), ('${accounts[1]}', 0)`);
    const send = (_, n) =>
      inTransaction(async (tx, sql) => {
        const [key, commits] = [accounts[n % 2], n % 3 !== 0];
        await sql(`UPDATE balance SET version = version + 1 WHERE id = '${key}'`);
        const [{ version }] = await sql(`SELECT version FROM balance WHERE id = '${key}'`);
        const body = { version: commits ? version : -1, text: AWKWARD };
        await publish(tx, topic, body, { key, headers: { note: AWKWARD } });
        if (!commits) throw abort;
      }).catch((error) => assert.equal(error, abort));
    await Promise.all(Array.from({ length: 12 }, send));

    for (const account of accounts) {
      await eventually(async () => {
        const rows = await query(
          `SELECT version FROM ledger WHERE account = '${account}' ORDER BY id`,
        );
        assert.equal(rows.map((row) => row.version).join(), "1,2,3,4");
      });
    }
    assert.ok(duplicates >= 2);
    for (const message of received) {
      assert.deepEqual([message.topic, JSON.parse(message.body).text], [topic, AWKWARD]);
      assert.deepEqual(message.headers, { note: AWKWARD, "content-type": "application/json" });
    }
  });

  test(`${name}: one of several concurrent duplicates is new`, async () => {
    const id = randomUUID();
    const attempts = [1, 2, 3].map(() => inTransaction((tx) => record(tx, id, "s")));
    assert.deepEqual((await Promise.all(attempts)).sort(), [false, false, true]);
  });
}

test("bodies and keys arrive unchanged", async () => {
  const arrived = new Map();
  const topic = subscribe((request) => {
    const message = verifier.message(request);
    arrived.set(message.id, message);
  });
  const binary = Uint8Array.from({ length: 65537 }, (_, n) => n).subarray(1);
  const sent = [];
  for (const inTransaction of Object.values(STACKS)) {
    for (const [body, key] of [[""], [binary, "2026-01-02T03:04:05Z"], [AWKWARD, AWKWARD]]) {
      const id = await inTransaction((tx) => publish(tx, topic, body, { key }));
      sent.push({ id, topic, key, headers: {}, body: Buffer.from(body) });
    }
  }
  await eventually(() => assert.equal(arrived.size, sent.length));
  for (const message of sent) assert.deepEqual(arrived.get(message.id), message);
});

function signed({ id = randomUUID(), age = 0, secret = SECRETS[0], body = "{}", ...changed } = {}) {
  const at = Math.round(Date.now() / 1000) - age;
  const hmac = createHmac("sha256", Buffer.from(secret.slice(6), "base64"));
  const signature = `v1a,AAAA v1,${hmac.update(`${id}.${at}.{}`).digest("base64")}`;
  const headers = {
    "Webhook-Id": id,
    "WEBHOOK-TIMESTAMP": `${at}`,
    "webhook-signature": signature,
    "ce-type": "t",
  };
  return { headers: { ...headers, ...changed }, body: Buffer.from(body) };
}

test("forged, stale and tampered requests are refused", async () => {
  const rotated = new Verifier([OTHER_SECRET, SECRETS[0].slice(6)]);
  for (const { headers, body } of [signed({ age: 290 }), signed({ age: -290 })]) {
    assert.equal(rotated.message({ headers: new Headers(headers), body }).topic, "t");
  }
  for (const [change, message] of [
    [{ secret: OTHER_SECRET }, /no signature/],
    [{ body: "{ }" }, /no signature/],
    [{ "Webhook-Id": randomUUID() }, /no signature/],
    [{ age: 310 }, /5 minutes/],
    [{ age: -310 }, /5 minutes/],
    [{ "WEBHOOK-TIMESTAMP": "soon" }, /malformed/],
    [{ "webhook-signature": undefined }, /no header webhook-signature/],
    [{ "ce-type": "%ff" }, /malformed/],
    [{ "ce-accedeheaders": "[]" }, /object of strings/],
  ]) {
    assert.throws(() => verifier.message(signed(change)), { name: "VerificationError", message });
  }
  for (const body of [{}, "{}"]) {
    assert.throws(() => verifier.verify({ ...signed(), body }), /raw bytes/);
  }
  const topic = subscribe((request) => void verifier.message(request));
  const forged = { method: "POST", ...signed({ secret: OTHER_SECRET }) };
  assert.equal((await fetch(`${RECEIVER}/${topic}`, forged)).status, 401);
});

test("saga steps and check-backs verify, but are not messages", () => {
  for (const id of ["0000026c8f400001-4-run", `check-${randomUUID()}`]) {
    assert.equal(verifier.verify(signed({ id })), id);
    assert.throws(() => verifier.message(signed({ id })), /not a message/);
  }
});

test("bad secrets are refused, and none is shown", () => {
  for (const secrets of [[], undefined, "", "whsec_", "whsec_hunter22", `${SECRETS[0]}hunter!`]) {
    const isDiscreet = (error) => /secret/.test(error.message) && !/hunter/.test(inspect(error));
    assert.throws(() => new Verifier(secrets), isDiscreet);
  }
  assert.equal(inspect(verifier), "Verifier {}");
});

test("limits are in bytes, and leave the transaction usable", async () => {
  const wide = (bytes) => "é".repeat(bytes / 2) + "a".repeat(bytes % 2);
  const runner = typeorm.createQueryRunner();
  await runner.startTransaction();
  const largest = { key: wide(1024), headers: { h: wide(16376) } };
  const send = ({ topic = wide(128), body = wide(65536), ...options }) =>
    publish(runner, topic, body, { ...largest, ...options });
  for (const [change, message] of [
    [{ topic: "" }, /topic is empty/],
    [{ topic: wide(129) }, /topic has 129 bytes/],
    [{ key: wide(1025) }, /key has 1025 bytes/],
    [{ key: "\0" }, /NUL/],
    [{ headers: { h: wide(16377) } }, /headers has 16385 bytes/],
    [{ headers: { h: 1 } }, /object of strings/],
    [{ headers: new Map() }, /object of strings/],
    [{ body: wide(65537) }, /body has 65537 bytes/],
    [{ body: "\ud800" }, /surrogate/],
    [{ body: 1n }, /not a JSON value/],
    [{ body: { items: new Map([["tea", 2]]) } }, /not a JSON value: it has a Map/],
    [{ body: [new Set([1])] }, /not a JSON value: it has a Set/],
    [{ body: { ids: new Set([1]).values().map(String) } }, /not a JSON value: it has an iterator/],
    [{ body: { total: NaN } }, /not a JSON value: it has NaN/],
  ]) {
    await assert.rejects(send(change), { name: "MessageError", message });
  }
  await send({});
  await runner.rollbackTransaction();
  await runner.release();
});

test("a message needs a local transaction", async (t) => {
  const client = await pool.connect();
  t.after(() => client.release());
  const typeOrmHandles = [typeorm, typeorm.manager, typeorm.createQueryRunner()];
  for (const handle of [pool, client, prisma, prisma.$extends({}), ...typeOrmHandles]) {
    await assert.rejects(publish(handle, "t", ""), /not in a transaction/);
    await assert.rejects(record(handle, randomUUID(), "s"), /not in a transaction/);
  }
});

test("inside a global transaction, a connection that cannot join is refused", async () => {
  for (const [name, inTransaction] of Object.entries(STACKS)) {
    if (name === "pg") continue;
    for (const use of [(tx) => publish(tx, "t", ""), (tx) => record(tx, randomUUID(), "s")]) {
      const attempt = inTransaction((tx) => withXid(XID, () => use(tx)));
      await assert.rejects(attempt, { name: "MessageError", message: /cannot join/ });
    }
  }
});
