// What the shared scenarios of plain calls leave to each HTTP client and framework.

import assert from "node:assert/strict";
import { test } from "node:test";

import { fastifyPlugin, transaction } from "accede";
import axios from "axios";
import fastify from "fastify";
import Koa from "koa";

import { INSERT, newPool, serve, serveJoined } from "./support.js";

const CLIENTS = {
  fetch: (url) => fetch(url, { method: "POST" }),
  "node:http": (url) => axios.post(url, {}, { proxy: false, validateStatus: null }),
};

/** Each answers a refused write in its own way. */
const SERVERS = {
  "Koa, which clears the headers": (t, write) =>
    serveJoined(t, Object.assign(new Koa(), { silent: true }).use(write).callback()),
  "a server without the middleware": (t, write) =>
    serve(t, (_, response) => write().catch(() => response.end())),
  "strict middleware": (t) => serveJoined(t, assert.fail, { strict: true }),
  async Fastify(t, write) {
    const app = fastify({ forceCloseConnections: true });
    await app.register(fastifyPlugin);
    t.after(() => app.close());
    return app.post("/take", write).listen({ host: "127.0.0.1", port: 0 });
  },
};

for (const [name, start] of Object.entries(SERVERS)) {
  test(`${name}: a refused write rolls its plain caller back`, async (t) => {
    const pool = newPool(t);
    const url = await start(t, () => pool.query(INSERT, ["plain"]));
    for (const post of Object.values(CLIENTS)) {
      await assert.rejects(
        transaction("test", () => post(`${url}/take?token=secret`)),
        { detail: /^POST http:\/\/[\d.]+:\d+\/take was sent without the XID.* inside local/ },
      );
    }
  });
}
