import assert from "node:assert/strict";
import { once } from "node:events";
import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import {
  fastifyPlugin,
  instrumentFetch,
  middleware,
  retry,
  rollBackOnly,
  transaction,
  xidHeaders,
} from "accede";
import compression from "compression";
import express from "express";
import fastify from "fastify";
import Koa from "koa";
import QueryStream from "pg-query-stream";

import { EXPRESSES } from "./expresses.js";
import {
  emails,
  fetchAndCommit,
  gate,
  heedlessFetch as fetch,
  INSERT,
  installCommitFaults,
  joining,
  locally,
  newPool,
  rolledBack,
  serve,
  serveJoined,
  XID,
} from "./support.js";

const MIB = 1024 * 1024;
const TEXT = "text ".repeat(1000);
const inXid = { headers: joining(XID) };
const newApp = (...layers) => express().set("env", "test").use(layers);

before(installCommitFaults);

async function ask(url, options) {
  const response = await fetchAndCommit(url, options);
  return `${response.status} ${await response.text()}`;
}

function* chunks(bytes) {
  for (let sent = 0; sent < bytes; sent += 8192) yield "x".repeat(8192);
}

const ORDERS = {
  "no compression": () => [middleware()],
  "compression first": () => [compression({ threshold: 0 }), middleware()],
  "compression last": () => [middleware(), compression({ threshold: 0 })],
};

const STACKS = EXPRESSES.flatMap(([name, ...version]) =>
  Object.entries(ORDERS).map(([order, layers]) => [`${name}, ${order}`, layers, ...version]),
);

for (const [order, layers, express, caught] of STACKS) {
  const newApp = (...layers) => express().set("env", "test").use(layers);

  test(`${order}: a response waits for the commit, and fails with it`, async (t) => {
    const pool = newPool(t);
    const route = caught((request, response) =>
      locally(pool, async (client) => {
        await client.query(INSERT, [`${order} ${request.params.kind}`]);
        response.status(201).cookie("a", "b").send(TEXT);
      }),
    );
    const url = await serve(t, newApp(...layers()).get("/:kind", route));
    assert.equal(await ask(`${url}/slow`), `201 ${TEXT}`);
    const refusal = await fetchAndCommit(`${url}/bad`);
    assert.match(await refusal.text(), /must roll back: .*a bad customer/);
    const { status, headers } = refusal;
    assert.deepEqual([status, headers.get("set-cookie"), headers.get("etag")], [424, null, null]);
    assert.deepEqual(await emails(order), [`${order} slow`]);
  });

  test(`${order}: a 424 keeps the body of a rollback-only handler`, async (t) => {
    const app = newApp(...layers()).all("/", (_, response) => {
      rollBackOnly("asked");
      response.cookie("a", "b").set("cache-control", "max-age=60").json({ msg: "thé is sold out" });
    });
    const url = await serve(t, app);
    const attempt = transaction("test", async () => {
      const response = await instrumentFetch()(url, { method: "POST" });
      const { status, headers } = response;
      assert.deepEqual(await response.json(), { msg: "thé is sold out" });
      assert.deepEqual([status, headers.get("set-cookie"), headers.get("etag")], [424, null, null]);
      assert.match(headers.get("content-type"), /^application\/json/);
      assert.match(headers.get("cache-control"), /^no-store/);
    });
    await assert.rejects(attempt, { name: "RolledBackError", detail: /status 424/ });
    assert.equal((await fetch(url, { ...inXid, method: "HEAD" })).status, 424);
  });

  test(`${order}: piped bodies of any size arrive`, async (t) => {
    const app = newApp(...layers()).get("/:bytes", (request, response) => {
      Readable.from(chunks(Number(request.params.bytes))).pipe(response.type("text"));
    });
    const url = await serve(t, app);
    for (const bytes of [0, 8192, MIB, 3 * MIB]) {
      assert.equal((await (await fetch(`${url}/${bytes}`, inXid)).text()).length, bytes);
    }
  });

  test(`${order}: an error after the response gives 424`, async (t) => {
    const route = caught(async (_, response) => {
      response.send(TEXT);
      await Promise.reject(new Error("an afterthought"));
    });
    const router = express.Router().get("/", route);
    assert.match(await ask(await serve(t, newApp(...layers(), router))), /^424 .*an afterthought/);
  });
}

test("Fastify: a reply waits for the commit, and fails with it or with a later error", async (t) => {
  const pool = newPool(t);
  const app = fastify({ forceCloseConnections: true });
  t.after(() => app.close());
  await app.register(fastifyPlugin);
  app.post("/", async (request, reply) => {
    await locally(pool, async (client) => {
      await client.query(INSERT, [`fastify ${request.body}`]);
      reply.send("taken");
    });
    return reply;
  });
  app.get("/late", async (_, reply) => {
    reply.send("taken");
    throw new Error("an afterthought");
  });
  app.get("/stream", () => Readable.from(chunks(2 * MIB)));
  const url = await app.listen({ host: "127.0.0.1", port: 0 });
  assert.equal(await ask(url, { method: "POST", body: "slow" }), "200 taken");
  assert.match(await ask(url, { method: "POST", body: "bad" }), /^424 /);
  assert.match(await ask(`${url}/late`), /^424 .*an afterthought/);
  assert.equal((await ask(`${url}/stream`)).length, "200 ".length + 2 * MIB);
  assert.equal((await fetch(url, { headers: { tx_xid: "x" } })).status, 400);
  const injected = await transaction("test", () =>
    app.inject({ method: "POST", url: "/", headers: xidHeaders(), payload: { a: 1 } }),
  );
  assert.equal(injected.body, "taken");
  assert.deepEqual(await emails("fastify s"), ["fastify slow"]);
});

test("Koa: a response waits for an unawaited statement, and fails with it", async (t) => {
  const pool = newPool(t);
  const app = new Koa().use((context) => {
    pool.query(INSERT, [`koa ${context.path.slice(1)}`]).catch(() => {});
    context.body = { taken: true };
  });
  const url = await serveJoined(t, app.callback());
  assert.equal(await ask(`${url}/slow`), '200 {"taken":true}');
  assert.match(await ask(`${url}/bad`), /^424 /);
  assert.deepEqual(await emails("koa"), ["koa slow"]);
});

test("a held response looks sent to the application, and arrives as it was written", async (t) => {
  const finished = gate();
  const url = await serveJoined(t, async (_, response) => {
    response.writeHead(202, "Taken", ["set-cookie", "a=1", "set-cookie", "b=2"]);
    assert.ok(response.headersSent);
    assert.throws(() => response.setHeader("late", "1"), { code: "ERR_HTTP_HEADERS_SENT" });
    assert.throws(() => response.writeHead(500), { code: "ERR_HTTP_HEADERS_SENT" });
    response.statusCode = 500;
    const reused = Buffer.from("a");
    await new Promise((written) => response.write(reused, written));
    response.write(reused.fill("b"));
    response.end("63", "hex", finished.open);
    assert.ok(response.writableEnded);
  });
  const response = await fetch(url, inXid);
  assert.deepEqual(
    [response.status, response.statusText, response.headers.getSetCookie(), await response.text()],
    [202, "Taken", ["a=1", "b=2"], "abc"],
  );
  await finished;
});

test("a 424 has the reason unless the handler has completed a body", async (t) => {
  const responders = {
    "/chunks": (response) => {
      response.write(new Uint8Array([97]));
      response.end("62", "hex", () => {});
    },
    "/empty": (response) => response.end(() => {}),
    "/stream": (response) => response.write("x".repeat(MIB + 1)),
  };
  const url = await serveJoined(t, (request, response) => {
    rollBackOnly("asked");
    responders[request.url](response);
  });
  assert.equal(await ask(`${url}/chunks`), "424 ab");
  assert.match(await ask(`${url}/empty`), /^424 .*must roll back: asked/);
  assert.match(await ask(`${url}/stream`), /^424 .*must roll back: asked/);
});

test("an error status is kept, and a request without an XID is not held", async (t) => {
  const url = await serveJoined(t, (request, response) => {
    if (request.url === "/open") return response.write("early");
    rollBackOnly();
    return response.writeHead(409).end("sold out");
  });
  assert.equal(await ask(url), "409 sold out");
  assert.equal((await fetch(`${url}/open`)).status, 200);
});

test("a local transaction that waits for the response fails it only if it has written", async (t) => {
  const pool = newPool(t);
  const url = await serveJoined(t, async (request, response) => {
    const client = await pool.connect();
    await client.query("BEGIN");
    await client.query(request.url === "/read" ? "SELECT 1" : INSERT.replace("$1", "'held'"));
    await once(response.end("done"), "finish");
    await client.query("ROLLBACK").finally(() => client.release());
  });
  assert.equal(await ask(`${url}/read`), "200 done");
  const hurried = (xid) =>
    globalThis.fetch(url, { headers: { ...joining(xid), "x-accede-deadline-ms": "300" } });
  assert.match(await (await transaction("test", hurried)).text(), /still open/);
});

test("a read may roll back after the response, but a failed transaction may not commit", async (t) => {
  const pool = newPool(t);
  const url = await serveJoined(t, async (request, response) => {
    const isRead = request.url === "/read";
    const client = await pool.connect();
    await client.query("BEGIN");
    await client.query(isRead ? "SELECT 1" : "SELECT 1 / 0").catch(() => {});
    response.end("done");
    await client.query(isRead ? "ROLLBACK" : "COMMIT").finally(() => client.release());
  });
  assert.equal(await ask(`${url}/read`), "200 done");
  assert.match(await ask(url), /^424 .*rolled back/);
});

test("a cursor can feed a long stream, also inside a local transaction", async (t) => {
  const pool = newPool(t);
  const rows = "SELECT repeat('x', 1024) AS text FROM generate_series(1, 3072)";
  const url = await serveJoined(t, (_, response) =>
    locally(pool, (client) =>
      pipeline(
        client.query(new QueryStream(rows)).map(({ text }) => text),
        response,
      ),
    ),
  );
  assert.equal((await ask(url)).length, "200 ".length + 3 * MIB);
});

test("an event stream is released at once, and breaks if it then writes", async (t) => {
  const pool = newPool(t);
  const seen = gate();
  const url = await serveJoined(t, async (_, response) => {
    response.setHeader("content-type", "text/event-stream").write("data: 1\n\n");
    await seen;
    await pool.query(INSERT, ["event"]).catch(() => {});
    response.end();
  });
  const attempt = transaction("test", async () => {
    const response = await instrumentFetch()(url);
    seen.open();
    await assert.rejects(response.text());
  });
  await assert.rejects(attempt, { name: "RolledBackError", detail: /^GET http.* failed/ });
  assert.deepEqual(await emails("event"), []);
});

test("a response is marked if it is an error and the transaction must roll back", async (t) => {
  const url = await serveJoined(t, (request, response) => {
    const [, status, asks] = request.url.split("/");
    if (asks) rollBackOnly();
    response.writeHead(+status).end();
  });
  const markOf = async (path) => {
    const { status, headers } = await fetch(url + path, inXid);
    return `${status} ${headers.get("x-accede-rollback-only")}`;
  };
  const marks = await Promise.all(["/404", "/404/asks", "/200/asks"].map(markOf));
  assert.deepEqual(marks, ["404 null", "404 1", "424 1"]);
});

test("transaction joins a released stream until its handler ends it", async (t) => {
  const pool = newPool(t);
  const [inStream, afterwards] = [gate(), gate()];
  const url = await serveJoined(t, async (_, response) => {
    response.setHeader("content-type", "text/event-stream").write("data: 1\n\n");
    await once(response, "close");
    const write = (email) => transaction("inner", () => pool.query(INSERT, [email]));
    inStream.open(await write("joined in stream").catch((error) => error));
    response.end();
    await sleep(50);
    afterwards.open(write("joined afterwards"));
  });
  await rolledBack(async () => (await fetch(url)).body.cancel());
  assert.equal((await inStream).code, "0A000");
  await afterwards;
  assert.deepEqual(await emails("joined"), ["joined afterwards"]);
});

test("a stream can still break after its declared length, or with an error status", async (t) => {
  const url = await serveJoined(t, async (request, response) => {
    response.writeHead(+request.url.slice(1), { "content-length": 2 * MIB });
    await new Promise((written) => response.write(Buffer.alloc(2 * MIB), written));
    await sleep(100);
    rollBackOnly();
    response.end();
  });
  for (const status of [200, 404]) await assert.rejects(ask(`${url}/${status}`), /terminated/);
});

test("a response waits for all of an inner transaction", async (t) => {
  const pool = newPool(t);
  const writeTwice = (path, pause, respond) =>
    transaction("inner", async () => {
      respond?.();
      await pool.query(INSERT, [`inner ${path} 1`]);
      await sleep(pause);
      await pool.query(INSERT, [`inner ${path} 2`]);
    }).catch(() => {});
  const app = newApp(middleware())
    .get("/before", (_, response) => response.end(void writeTwice("before", 20)))
    .get("/after", (_, response) => response.end() && writeTwice("after", 600))
    .get("/around", (_, response) => writeTwice("around", 600, () => response.end()));
  const url = await serve(t, app);
  for (const path of ["after", "around", "before"]) {
    assert.equal(await ask(`${url}/${path}`), "200 ");
    assert.deepEqual(await emails(`inner ${path}`), [`inner ${path} 1`, `inner ${path} 2`]);
  }
});

test("a response waits for a retry that is pausing", async (t) => {
  const pool = newPool(t);
  t.mock.method(Math, "random", () => 1);
  const url = await serveJoined(t, async (_, response) => {
    const conflicted = gate();
    let attempts = 0;
    retry(() => {
      if (++attempts > 4) return pool.query(INSERT, ["retried"]);
      if (attempts === 4) conflicted.open();
      throw Object.assign(new Error("a conflict"), { code: "40001" });
    }).catch(() => {});
    await conflicted;
    response.end();
  });
  assert.deepEqual([await ask(url), await emails("retried")], ["200 ", ["retried"]]);
});
