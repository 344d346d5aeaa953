// What the shared scenarios of repeated calls leave to each HTTP client and framework.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { request as send } from "node:http";
import { text } from "node:stream/consumers";
import { describe, test } from "node:test";

import * as accede from "accede";
import { afterCommit, instrumentAxios, instrumentFetch, middleware, transaction } from "accede";
import axios from "axios";
import fastify from "fastify";
import Koa from "koa";

import { EXPRESSES } from "./expresses.js";
import { gate, heedlessFetch, rolledBack, serve, serveJoined } from "./support.js";

const write = () => afterCommit(() => {});
const attempt = (url, id, body) =>
  heedlessFetch(url, { method: "POST", headers: { "x-accede-call": id }, body });
const pairsOf = (raw) =>
  Object.fromEntries(raw.flatMap((name, index) => (index % 2 ? [] : [[name, raw[index + 1]]])));

/** Each serves `handle(body, respond)` behind two layers of the middleware, if it can have two. */
const FRAMEWORKS = {
  "node:http"(t, handle) {
    const join = middleware();
    return serveJoined(t, (request, response) =>
      join(request, response, async () => handle(await text(request), () => response.end())),
    );
  },
  async Fastify(t, handle) {
    const app = fastify({ forceCloseConnections: true });
    await app.register(accede.fastifyPlugin);
    app.post("/", (request, reply) => handle(request.body, () => void reply.send()));
    t.after(() => app.close());
    return app.listen({ host: "127.0.0.1", port: 0 });
  },
  Koa(t, handle) {
    const respond = (context) => () => void context.res.writeHead(200).end();
    const app = new Koa().use(async (context) => handle(await text(context.req), respond(context)));
    return serveJoined(t, app.callback());
  },
};
for (const [name, express, caught] of EXPRESSES) {
  FRAMEWORKS[name] = (t, handle) => {
    const app = express().use(middleware(), express.text(), middleware());
    // eslint-disable-next-line no-unused-vars -- Express knows an error handler by its length.
    app.use((error, _request, _response, _next) => assert.fail(error));
    const route = caught((request, response) => handle(request.body, () => response.end()));
    return serve(t, app.post("/", route));
  };
}

// A refusal takes seconds, in which the coordinator waits for a release.
describe("a repeat", { concurrency: true }, () => {
  for (const [name, start] of Object.entries(FRAMEWORKS)) {
    test(`${name}: runs after a read, and not after a write`, async (t) => {
      const bodies = [];
      const url = await start(t, async (body, respond) => {
        bodies.push(body);
        if (body === "write") await write();
        respond();
      });
      const id = randomUUID();
      await rolledBack(async () => {
        for (const [body, expected, mark] of [
          ["read", 200, null],
          ["write", 200, null],
          ["again", 424, "1"],
        ]) {
          const { status, headers } = await attempt(`${url}/?${body}`, id, body);
          const seen = [headers.get("x-accede-call"), headers.get("x-accede-rollback-only")];
          assert.deepEqual([status, ...seen], [expected, id, mark]);
        }
      });
      assert.deepEqual(bodies, ["read", "write"]);
    });

    test(`${name}: does not run while a handler goes on after its response`, async (t) => {
      const done = gate();
      t.after(done.open);
      const url = await start(t, async (_, respond) => {
        respond();
        await done;
      });
      const id = randomUUID();
      await rolledBack(async () => {
        assert.equal((await attempt(url, id, "x")).status, 200);
        assert.equal((await attempt(url, id, "x")).status, 424);
      });
    });
  }

  for (const form of ["headers", "rawHeaders"]) {
    test(`is refused behind a service that passes its ${form} on, and the first is not`, async (t) => {
      const handle = t.mock.fn((_, response) => write().then(() => response.end()));
      const last = await serveJoined(t, handle);
      const url = await serveJoined(t, (request, response) => {
        const headers = form === "headers" ? request.headers : pairsOf(request.rawHeaders);
        const passed = send(last, { method: "POST", headers }, (answer) =>
          answer.pipe(response.writeHead(answer.statusCode, answer.headers)),
        );
        request.pipe(passed);
      });
      const id = randomUUID();
      await rolledBack(async () => {
        for (const expected of [200, 424]) {
          const { status, headers } = await attempt(url, id, "x");
          const seen = [headers.get("x-accede-call"), headers.get("x-accede-written")];
          assert.deepEqual([status, ...seen], [expected, id, "1"]);
        }
      });
      assert.equal(handle.mock.callCount(), 1);
    });
  }

  test("runs after a handler that is safe to repeat has broken its response off", async (t) => {
    const url = await serveJoined(t, (_, response) => response.end());
    const broken = await serveJoined(t, async (_, response) => {
      accede.safeToRepeat();
      await write();
      response.destroy();
    });
    const id = randomUUID();
    await transaction("test", async () => {
      await assert.rejects(attempt(broken, id, "x"));
      assert.equal((await attempt(url, id, "x")).status, 200);
    });
  });
});

/** Each returns a function that sends a request, and resolves to its response's text. */
const CLIENTS = {
  fetch: (options) => async (url, init) => (await instrumentFetch(options)(url, init)).text(),
  "fetch over fetch": (options) => async (url, init) =>
    (await instrumentFetch(instrumentFetch(options), options)(url, init)).text(),
  axios(options) {
    const api = axios.create({ proxy: false, responseType: "text", validateStatus: null });
    instrumentAxios(api, options);
    return async (url, init) => (await api(url, init)).data;
  },
};

for (const [name, newClient] of Object.entries(CLIENTS)) {
  test(`${name}: each call has a new id`, async (t) => {
    const url = await serveJoined(t, ({ headers }, response) => {
      write();
      response.end(headers["x-accede-call"]);
    });
    const headers = { "x-accede-call": "forwarded" };
    const idsOf = (method, options) => {
      const send = () => newClient(options)(url, { method, headers });
      return transaction("test", async () => (await Promise.all([send(), send()])).join());
    };
    for (const [method, options] of [["GET"], ["POST"], ["POST", { strict: false }]])
      assert.match(await idsOf(method, options), /^([0-9a-f]{16}),(?!\1)[0-9a-f]{16}$/);
  });

  test(`${name}: a success must echo the id`, async (t) => {
    const url = await serve(t, ({ url, headers }, response) => {
      response.setHeader("x-accede-joined", headers["x-accede-xid"]);
      response.setHeader("x-accede-call", url === "/" ? "old" : ["a", headers["x-accede-call"]]).end();
    });
    const post = (path, options) => newClient(options)(url + path, { method: "POST" });
    await transaction("test", () => Promise.all([post("/joined"), post("/", { strict: false })]));
    const swallowed = transaction("test", () => post("/").catch(() => {}));
    await assert.rejects(swallowed, { detail: /upgrade the called service's .* headers$/ });
  });

  test(`${name}: a gateway's redirect to a page that joins is no success`, async (t) => {
    const login = await serveJoined(t, (_, response) => response.end("log in"));
    const gateway = await serve(t, (_, response) => response.writeHead(302, { location: login }).end());
    const call = (method, options) => transaction("test", () => newClient(options)(gateway, { method }));
    await assert.rejects(call("POST"), { detail: /^POST http:.* was redirected with 302/ });
    assert.equal(await call("GET"), "log in");
    assert.equal(await call("POST", { strict: false }), "log in");
  });

  test(`${name}: redirects and allowed statuses pass`, async (t) => {
    const last = await serveJoined(t, ({ method }, response) => response.end(method));
    const first = await serveJoined(t, ({ url }, response) => {
      // Without a write, a 303 is refused.
      if (url === "/303") write();
      response.writeHead(Number(url.slice(1)), { location: last + url }).end();
    });
    const post = (status) => newClient({ allow: [404] })(`${first}/${status}`, { method: "POST" });
    const passing = transaction("test", () => Promise.all([303, 307, 404].map(post)));
    assert.deepEqual(await passing, ["GET", "POST", ""]);
    await assert.rejects(
      transaction("test", () => post(409)),
      { detail: /status 409/ },
    );
  });
}

test("a retry beneath fetch repeats the id, and a reused echo does not", async (t) => {
  const ids = [];
  const url = await serveJoined(t, ({ headers }, response) => {
    ids.push(headers["x-accede-call"]);
    response.end();
  });
  const twice = instrumentFetch((...args) => fetch(...args).then(() => fetch(...args)));
  await transaction("test", async () => {
    await twice(url, { method: "PUT" });
    await twice(url, { method: "PUT", headers: { "x-accede-call": ids[0] } });
  });
  assert.deepEqual(ids, [ids[0], ids[0], ids[2], ids[2]]);
  assert.notEqual(ids[0], ids[2]);
});
