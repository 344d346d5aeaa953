// The programs of unmarked.test.js. Each needs a process that has had no XID, and is run as
// `node fresh-process.js NAME`. It must not import support.js, which gives the process an XID.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { setImmediate as nextTurn } from "node:timers/promises";
import { inspect, promisify } from "node:util";
import { isMainThread, parentPort, Worker } from "node:worker_threads";

import pg from "pg";

const { env } = process;
const XID = "01c4095368400000";
const LOST = { "x-accede-context": "none" };
const require = createRequire(import.meta.url);
/** Not imported, because some programs start a worker first. */
const accede = () => require("accede");
const withoutContext = AsyncResource.bind((work) => work());
const insert = (table = "customer") => `INSERT INTO ${table} (email) VALUES ('${randomUUID()}')`;
const haveXid = () => accede().withXid(XID, () => {});

/** Resolves to `written` or `refused`. */
async function verdict(write) {
  try {
    await write;
    return "written";
  } catch (error) {
    if (/has no XID/.test(inspect(error))) return "refused";
    throw error;
  }
}

function newWriter(options) {
  const connectionString = env.ACCEDE_TEST_PROXY_URL;
  const pool = accede().instrumentPg(new pg.Pool({ connectionString, options }));
  return () => verdict(pool.query(insert()));
}

async function serve(listener) {
  const server = createServer(listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

async function post(url, headers, body) {
  return (await fetch(url, { method: "POST", headers, body })).text();
}

/** Resolves to a function that has the worker run one of its verbs. It loads the package then. */
function newWorker() {
  const worker = new Worker(new URL(import.meta.url));
  return async (verb) => {
    worker.postMessage(verb);
    return (await once(worker, "message"))[0];
  };
}

/** Each resolves to a function that runs a statement on one connection, and takes a URL. */
const DRIVERS = {
  async pg(connectionString) {
    const client = accede().instrumentPg(new pg.Client({ connectionString }));
    await client.connect();
    return (text) => client.query(text);
  },
  "postgres.js 3": (url) => onPostgres("postgres3", url),
  "postgres.js 4": (url) => onPostgres("postgres", url),
  async mysql2(url) {
    const connection = await require("mysql2/promise").createConnection(url);
    return (text) => accede().instrumentMysql2(connection).query(text);
  },
};

async function onPostgres(module, url) {
  const sql = accede().instrumentPostgres((await import(module)).default(url, { max: 1 }));
  return (text) => sql.unsafe(text);
}

const PROGRAMS = {
  async "a script migrates and writes, until the process has an XID"() {
    const urls = ["PROXY", "HELD", "DIRECT", "MYSQL_PROXY", "MYSQL_DIRECT"];
    const open = [];
    for (const [name, connect] of Object.entries(DRIVERS)) {
      for (const url of urls.filter((url) => url.startsWith("MYSQL") === (name === "mysql2"))) {
        const run = await connect(env[`ACCEDE_TEST_${url}_URL`]);
        const write = () => verdict(run(insert(name === "mysql2" ? "buyer" : "customer")));
        const table = `migrated_${randomUUID().slice(0, 8)}`;
        const migration = [`CREATE TABLE ${table} (id int PRIMARY KEY)`, `INSERT INTO ${table} VALUES (1)`];
        for (const text of ["BEGIN", ...migration, "COMMIT", "BEGIN"]) await run(text);
        await assert.rejects(run(migration[1]), /duplicate/i);
        for (const text of ["ROLLBACK", `TRUNCATE ${table}`, `DROP TABLE ${table}`]) await run(text);
        open.push({ run, write, where: `${name} at ${url}` });
      }
    }
    for (const { run, write, where } of open) {
      await run("BEGIN");
      assert.equal(await write(), "written", where);
    }
    await haveXid();
    for (const { run, write, where } of open) {
      await assert.doesNotReject(run("COMMIT"), where);
      assert.equal(await write(), where.endsWith("DIRECT") ? "written" : "refused", where);
      assert.equal(await accede().job(write), "written", where);
    }
  },

  async "a pool that requires an XID stays strict"() {
    const write = newWriter("-c accede.xid=required");
    assert.deepEqual([await write(), await accede().job(write)], ["refused", "written"]);
  },

  async "a client says that it has no context only after an XID, in any copy of the package"() {
    const url = await serve(({ headers }, response) => response.end(headers["x-accede-context"]));
    const call = async () => (await accede().instrumentFetch()(url)).text();
    assert.equal(await call(), "");
    const first = accede();
    for (const path of Object.keys(require.cache)) delete require.cache[path];
    assert.notEqual(accede(), first);
    await first.withXid(XID, () => {});
    assert.deepEqual([await call(), await accede().job(call)], ["none", ""]);
  },

  async "a request that has lost its XID, or is not joined, cannot write while it runs"() {
    const [write, join] = [newWriter(), accede().middleware()];
    const echo = await serve(({ headers }, response) => response.end(headers["x-accede-context"]));
    let closed;
    const handle = async (_, response) => {
      closed = once(response, "close");
      const passedOn = await (await accede().instrumentFetch()(echo)).text();
      response.end(`${await accede().job(write)} ${await withoutContext(write)} ${passedOn}`);
    };
    const joined = await serve((...exchange) => join(...exchange, () => handle(...exchange)));
    for (const [url, headers] of [[joined, LOST], [await serve(handle), { "x-accede-xid": XID }]]) {
      assert.equal(await post(url, headers), "refused refused none");
      await closed;
      assert.equal(await write(), "written");
    }
  },

  async "a gRPC call that has lost its XID cannot write while it runs"() {
    const grpc = require("@grpc/grpc-js");
    const write = newWriter();
    const server = new grpc.Server({ interceptors: [accede().grpcServerInterceptor()] });
    const handle = async (_, respond) => respond(null, await withoutContext(write));
    server.register("/Shop/Write", handle, Buffer.from, String, "unary");
    const bind = promisify(server.bindAsync.bind(server));
    const port = await bind("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
    const options = { "grpc.enable_http_proxy": 0 };
    const client = new grpc.Client(`127.0.0.1:${port}`, grpc.credentials.createInsecure(), options);
    const send = promisify(client.makeUnaryRequest.bind(client, "/Shop/Write", Buffer.from, String, "tea"));
    const call = (headers) => send(grpc.Metadata.fromHttp2Headers(headers));
    assert.deepEqual([await call(LOST), await call({})], ["refused", "written"]);
  },

  async "a request under localByDefault: false cannot write"() {
    const [write, join] = [newWriter(), accede().middleware({ localByDefault: false })];
    const url = await serve((request, response) =>
      join(request, response, () => request.resume().on("end", async () => response.end(await write()))),
    );
    assert.equal(await post(url), "refused");
  },

  async "a server warns once of a write that will be refused"() {
    const warnings = [];
    process.on("warning", ({ message }) => warnings.push(message));
    const [write, join] = [newWriter(), accede().middleware()];
    const direct = await DRIVERS.pg(env.ACCEDE_TEST_DIRECT_URL);
    const proxied = await DRIVERS.pg(env.ACCEDE_TEST_PROXY_URL);
    await write();
    await post(await serve((request, response) => join(request, response, () => write().then(() => response.end()))));
    await Promise.all([accede().job(write), direct(insert()), proxied("SELECT 1")]);
    await newWriter("-c accede.xid=local")();
    await nextTurn();
    assert.deepEqual(warnings, []);
    await Promise.all([write(), write()]);
    await nextTurn();
    assert.equal(warnings.length, 1);
    assert.match(warnings[0], /^a write \(INSERT INTO customer\) has no XID and no mark.* job$/);
  },

  async "a worker has had the XIDs of its parent, but not those of a sibling"() {
    const [early, idle] = [newWorker(), newWorker()];
    assert.equal(await early("write"), "written");
    accede();
    const [worker, sibling] = [newWorker(), newWorker()];
    await sibling("haveXid");
    const verdicts = (...workers) => Promise.all(workers.map((run) => run("write")));
    assert.deepEqual(await verdicts(early, worker, sibling), ["written", "written", "refused"]);
    assert.equal(await newWriter()(), "written");
    await haveXid();
    assert.deepEqual(await verdicts(early, worker), ["refused", "refused"]);
    assert.equal(await idle("write"), "refused");
  },

  async "an ordinary request lends no mark to code of its transaction that has lost the XID"() {
    const write = newWriter();
    const respond = (response) => async () => response.end(await write());
    const inTransaction = (response, start) =>
      accede().transaction("test", () => (start(), once(response, "close")));
    const app = require("express")().use(accede().middleware());
    app.post("/next", (_, response, next) => inTransaction(response, () => withoutContext(next)));
    app.post("/next", (_, response) => respond(response)());
    app.post("/event", (request, response) =>
      inTransaction(response, () => request.resume().on("end", respond(response))),
    );
    const url = await serve(app);
    for (const path of ["next", "event"]) assert.equal(await post(`${url}/${path}`, {}, "tea"), "refused");
  },

  async "a request's events have the XID that earlier middleware has added"() {
    const headers = await accede().withXid(XID, accede().xidHeaders);
    const app = require("express")().use((request, _, next) => {
      Object.assign(request.headers, headers);
      next();
    });
    app.use(accede().middleware(), (request, response) => {
      request.resume().on("end", () => response.end(accede().currentXid()));
    });
    assert.equal(await post(await serve(app), {}, "tea"), XID);
  },

  async "what a framework runs for an ordinary request can write"() {
    const write = newWriter();
    await haveXid();
    const seen = [];
    const note = (where) => seen.push(write().then((result) => `${where}: ${result}`));
    const json = { "content-type": "application/json" };
    for (const express of [require("express"), require("express4")]) {
      const app = express().use((_, response, next) => {
        note("earlier middleware");
        response.on("finish", () => note("finish"));
        withoutContext(next);
      });
      app.use(express.json(), accede().middleware(), (_, response) => response.end());
      // eslint-disable-next-line no-unused-vars -- Express counts the parameters
      app.use((_error, _request, response, _next) => (note("error handler"), response.end()));
      const url = await serve(app);
      for (const body of ["{}", "{"]) await post(url, json, body);
    }

    const app = require("fastify")();
    const hook = (name) => app.addHook(name, async () => void note(name));
    hook("onRequest");
    await app.register(accede().fastifyPlugin);
    for (const name of ["preHandler", "onError", "onResponse", "onTimeout"]) hook(name);
    app.post("/", ({ socket }) => void socket.setTimeout(1));
    const url = await app.listen({ host: "127.0.0.1", port: 0 });
    await post(url, json, "{");
    await assert.rejects(post(url, json, "{}"));
    const refusals = (await Promise.all(seen)).filter((line) => line.endsWith("refused"));
    assert.deepEqual([seen.length, refusals], [16, []]);
  },
};

export const NAMES = Object.keys(PROGRAMS);

if (!isMainThread) {
  const verbs = { haveXid, write: () => newWriter()() };
  parentPort.on("message", async (verb) => parentPort.postMessage(await verbs[verb]()));
} else if (process.argv[2] in PROGRAMS) {
  await PROGRAMS[process.argv[2]]();
  process.exit();
}
