import assert from "node:assert/strict";
import { test } from "node:test";

import { instrumentAxios, instrumentFetch, local, retry, transaction, withoutXid } from "accede";
import axios from "axios";

import { detached, serve, serveJoined, STILL_RUNNING } from "./support.js";

/** Each returns a function that gets a URL's text, and may or may not throw for an error status. */
const CLIENTS = {
  fetch: (options) => {
    const fetch = instrumentFetch(options);
    return async (url, signal, method) => (await fetch(url, { signal, method })).text();
  },
  axios: (options) => {
    const api = axios.create({ proxy: false, responseType: "text" });
    api.interceptors.response.use(
      ({ data }) => data,
      ({ message }) => message,
    );
    instrumentAxios(api, options);
    return (url, signal, method) => api(url, { signal, method });
  },
};

function serveFaults(t) {
  return serve(t, (request, response) => {
    const [, action] = /^\/(\w*)/.exec(request.url);
    if (action === "drop") response.destroy();
    else if (action === "break") response.write("half", () => response.destroy());
    else if (action === "moved") response.writeHead(307, { location: "/200" }).end();
    else if (action === "marked") response.writeHead(404, { "x-accede-rollback-only": 1 }).end();
    else if (action !== "hang") response.writeHead(+action).end(request.headers["x-accede-xid"]);
  });
}

const swallowing = (call) => transaction("test", () => call().catch(() => {}));

for (const [name, newClient] of Object.entries(CLIENTS)) {
  test(`${name}: the XID is sent, also after a redirect, and only in a transaction`, async (t) => {
    const [url, get] = [await serveFaults(t), newClient()];
    await transaction("test", async (xid) => assert.equal(await get(`${url}/moved`), xid));
    assert.equal(await get(`${url}/200`), "");
  });

  test(`${name}: a failed call rolls back, even if it is caught`, async (t) => {
    const [url, get] = [await serveFaults(t), newClient()];
    await assert.rejects(
      swallowing(() => get(`${url}/409?secret`)),
      { code: "REQUESTED", detail: `GET ${url}/409 responded with status 409` },
    );
    for (const call of [
      () => get(`${url.replace("//", "//user:secret@")}/drop`),
      () => get(`${url}/drop`),
      () => get(`${url}/break`),
      () => get(`${url}/hang`, AbortSignal.timeout(20)),
    ]) {
      await assert.rejects(swallowing(call), { detail: /^GET http:\/\/127[^ ]* failed: \w+$/ });
    }
    const unawaited = transaction("test", () => void get(`${url}/hang`).catch(() => {}));
    await assert.rejects(unawaited, STILL_RUNNING);
  });

  test(`${name}: an allowed status, or a client that is not strict, commits`, async (t) => {
    const url = await serveFaults(t);
    await swallowing(() => newClient({ allow: [404] })(`${url}/404`));
    await swallowing(() => newClient({ strict: false })(`${url}/drop`));
  });

  test(`${name}: retry repeats a call only if it reads`, async (t) => {
    const [url, send, methods] = [await serveJoined(t, (_, response) => response.end()), newClient(), []];
    const attempt = async (method) => {
      await send(`${url}/200`, undefined, method);
      if (methods.push(method) % 2) throw Object.assign(new Error("conflict"), { code: "40001" });
    };
    const run = (method) => swallowing(() => retry(() => attempt(method)));
    await run("GET");
    await assert.rejects(run("POST"), { detail: /cannot repeat POST http/ });
    assert.deepEqual(methods, ["GET", "GET", "POST"]);
  });

  test(`${name}: an allowed status does not hide rollback-only`, async (t) => {
    const url = await serveFaults(t);
    for (const options of [{ allow: [404] }, { strict: false }]) {
      const attempt = swallowing(() => newClient(options)(`${url}/marked`));
      await assert.rejects(attempt, { detail: /status 404, and must roll back/ });
    }
  });

  test(`${name}: a strict client says when it has no context`, async (t) => {
    const echo = ({ headers }, response) => response.end(headers["x-accede-context"]);
    const url = await serve(t, echo);
    const get = (options) => newClient(options)(url);
    const answers = [get(), get({ strict: false }), local(get), withoutXid(get)];
    assert.deepEqual(await Promise.all(answers), ["none", "", "", ""]);
  });

  test(`${name}: detached work can make only safe calls`, async (t) => {
    const methods = [];
    const url = await serve(t, ({ method }, response) => response.end(void methods.push(method)));
    const call = (method, options) => detached(() => newClient(options)(url, undefined, method));
    assert.match(await call("post").catch(String), /outlived .* rolled back/);
    await call("get");
    await call("PUT", { strict: false });
    assert.deepEqual(methods, ["GET", "PUT"]);
  });
}

test("fetch: aborting a body that was never read does not roll back", async (t) => {
  const url = await serve(t, (_, response) => response.write("endless"));
  const controller = new AbortController();
  await transaction("test", async () => {
    await instrumentFetch(fetch)(url, controller);
    controller.abort();
  });
});
