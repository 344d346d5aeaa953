// Error statuses inside a transaction and handled exceptions, in each framework.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:http2";
import { test } from "node:test";

import { Controller, Module, Post } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import * as accede from "accede";
import { afterCommit, instrumentFetch, middleware, transaction } from "accede";
import fastify from "fastify";
import Koa from "koa";

import { EXPRESSES } from "./expresses.js";
import { gate, heedlessFetch, rolledBack, serve, serveJoined } from "./support.js";

const write = () => afterCommit(() => {});

async function serveFastify(t, addRoutes) {
  const app = fastify({ forceCloseConnections: true });
  await app.register(accede.fastifyPlugin);
  t.after(() => app.close());
  return addRoutes(app).listen({ host: "127.0.0.1", port: 0 });
}

/** Each serves `handle(setStatus)`, and sends the text that it resolves to. */
const FRAMEWORKS = {
  "node:http without the middleware": (t, handle) =>
    serve(t, async (_, response) => response.end(await handle((status) => response.writeHead(status)))),
  Fastify: (t, handle) =>
    serveFastify(t, (app) => app.get("/", (_, reply) => handle((status) => void reply.code(status)))),
  Koa(t, handle) {
    const app = new Koa().use(async (context) => {
      context.body = await handle((status) => (context.status = status));
    });
    return serveJoined(t, app.callback());
  },
};

for (const [name, start] of Object.entries(FRAMEWORKS)) {
  test(`${name}: an error status counts only if a transaction that has written sets it`, async (t) => {
    const endOf = async (handle) => {
      const report = (setStatus) => handle(() => void setStatus(404)).then(() => "committed", String);
      return (await fetch(await start(t, report))).text();
    };
    const inside = (decline) => transaction("test", () => write().then(decline));
    const withoutWrite = (decline) => transaction("test", decline);
    const before = (decline) => (decline(), transaction("test", write));
    const beside = (decline) => {
      const [begun, declined] = [gate(), gate()];
      void begun.then(decline).then(declined.open);
      return transaction("test", () => (begun.open(), declined.then(write)));
    };
    assert.match(await endOf(inside), /^RolledBackError.* error status 404/);
    for (const handle of [withoutWrite, before, beside]) assert.equal(await endOf(handle), "committed");
  });
}

test("a response gets no accessor of its own, which would slow down every request", async (t) => {
  const url = await serveJoined(t, (_, response) => {
    response.statusCode = 201;
    response.end(typeof Object.getOwnPropertyDescriptor(response, "statusCode")?.set);
  });
  const response = await fetch(url);
  assert.deepEqual([response.status, await response.text()], [201, "undefined"]);
});

test("HTTP/2: an error status counts only if a transaction sets it", async (t) => {
  const ends = [];
  const server = createServer(async (_, response) => {
    for (const work of [() => (response.statusCode = 404), () => response.write("sent")])
      ends.push(await transaction("test", () => write().then(work)).then(() => "committed", String));
    response.end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const client = connect(`http://127.0.0.1:${server.address().port}`);
  t.after(() => (client.destroy(), void server.close()));
  await once(client.request().resume(), "end");
  assert.match(ends.join(), /^RolledBackError.* error status 404.*,committed$/);
});

test("a returned Response counts, unless another service has sent it", async (t) => {
  const returning = (make) => transaction("test", () => write().then(make));
  await assert.rejects(
    returning(() => Response.json({}, { status: 402 })),
    { detail: /error status 402/ },
  );
  const url = await serveJoined(t, (_, response) => response.writeHead(404).end());
  await returning(() => instrumentFetch({ allow: [404] })(url));
  await returning(() => ({ status: 420 }));
});

/** Each serves `handle()`, and has an error handler that responds with the error's `answer`. */
const FORGIVING = {
  Fastify: (t, handle) =>
    serveFastify(t, (app) =>
      app
        .setErrorHandler(({ answer }, _, reply) => reply.code(answer).send("forgiven"))
        .post("/", { preHandler: async () => handle() }, assert.fail),
    ),
  async NestJS(t, handle) {
    // JavaScript has no syntax for its decorators.
    class Shop {}
    Post()(Shop.prototype, "take", { value: (Shop.prototype.take = () => handle()) });
    Controller()(Shop);
    class Root {}
    Module({ controllers: [Shop] })(Root);
    const app = await NestFactory.create(Root, { logger: false });
    app.use(middleware()).useGlobalFilters({
      catch: ({ answer }, host) => host.switchToHttp().getResponse().status(answer).send("forgiven"),
    });
    await app.init();
    return serve(t, app.getHttpAdapter().getInstance());
  },
};
for (const [name, express, caught] of EXPRESSES) {
  FORGIVING[name] = (t, handle) => {
    const app = express().use(middleware()).post("/", caught(handle));
    // eslint-disable-next-line no-unused-vars -- Express knows an error handler by its length.
    app.use(({ answer }, _request, response, _next) => response.status(answer).send("forgiven"));
    return serve(t, app);
  };
}

for (const [name, start] of Object.entries(FORGIVING)) {
  test(`${name}: an exception after a write must not become a 2xx`, async (t) => {
    for (const [prepare, answer, expected] of [
      [write, 200, 424],
      [write, 303, 303],
      [() => write().then(accede.safeToRepeat), 200, 200],
    ]) {
      const url = await start(t, async () => {
        await prepare();
        throw Object.assign(new Error("sold out"), { answer });
      });
      await rolledBack(async (xid) => {
        const response = await heedlessFetch(url, { method: "POST", redirect: "manual" });
        const outcome = expected === 424 ? "rolled-back" : "active";
        const seen = [response.status, await response.text(), await accede.outcome(xid)];
        assert.deepEqual(seen, [expected, "forgiven", outcome]);
      });
    }
  });
}
