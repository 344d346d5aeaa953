import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";

import { Coordinator, fastifyPlugin, transaction } from "accede";
import express from "express";
import fastify from "fastify";

import { actions, app, BASE, deliver, newXid, RECEIVER, recorded, signed } from "./callbacks.js";
import { connectionString, INSERT, joining, newPool, serve, warning } from "./support.js";

/** Each resolves to the further arguments of `deliver`. */
const MOUNTS = {
  "node:http": async (t) => [await serve(t, actions.handler())],
  "Express, behind strict middleware and body parsers": async (t) => {
    const parsing = express.Router().use(express.json({ limit: "9mb" }), actions.handler());
    return [await serve(t, express().use(parsing, app))];
  },
  async Fastify(t) {
    const server = fastify({ forceCloseConnections: true });
    t.after(() => server.close());
    await server.register(fastifyPlugin, { strict: true });
    await server.register(actions.fastifyPlugin(), { prefix: "/accede" });
    server.post("/echo", (request) => request.body);
    const headers = joining(newXid());
    const echo = await server.inject({ method: "POST", url: "/echo", headers, payload: { a: 1 } });
    assert.deepEqual(echo.json(), { a: 1 });
    return [`${await server.listen({ port: 0, host: "127.0.0.1" })}/accede`];
  },
  "the Fetch API": () => [BASE, actions.fetchHandler()],
};

for (const [name, mount] of Object.entries(MOUNTS)) {
  test(`${name}: a callback runs once, and only if it is genuine`, async (t) => {
    const target = await mount(t);
    const action = recorded();
    const [xid, step] = [newXid(), `${action.id}#label`];
    const send = (options) => deliver(options, ...target);
    // Parsing and writing this again would change it.
    const text = `{"xid":"${xid}", "branch":1,"direction":"compensate","step":"${step}","input":1.0}`;
    const genuine = signed({ xid }, { text });
    assert.match(await send({ ...genuine, body: `${text} ` }), /^401 no signature/);
    assert.equal(await send(genuine), "204 ");
    assert.match(await send(genuine), /^401 .* is a replay/);
    assert.match(await send({ method: "GET" }), /^405 /);
    assert.match(await send(signed({ step, input: "a".repeat(2 ** 21) })), /^413 /);
    assert.deepEqual([action.order(), action.seen[0].input], ["cancel", 1]);
  });
}

test("a step's second cancel that fails is reported with the XID", async () => {
  const run = ({ xid }) => new Coordinator().rollBack(xid);
  const step = recorded({ run, cancel: () => Promise.reject(new Error("offline")) }).id;
  const send = (xid) =>
    Promise.all([
      warning(new RegExp(`${xid} .* second cancel failed: offline`)),
      deliver(signed({ xid, step, direction: "run" })),
    ]);
  await assert.rejects(transaction("test", send), { name: "RolledBackError" });
});

test("a request that poses as a callback gets to no other path, and has no right to write", async (t) => {
  const pool = newPool(t, { connectionString });
  assert.equal((await fetch(`${RECEIVER}/orders`, signed({}))).status, 400);
  // A gateway may have changed the beginning of an action's path.
  const path = `/unmounted/${recorded().id}`;
  app.post(path, async (_, response) => {
    await assert.rejects(pool.query(INSERT, [randomUUID()]));
    response.end();
  });
  assert.equal((await fetch(RECEIVER + path, signed({}))).status, 200);
});
