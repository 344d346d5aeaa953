import assert from "node:assert/strict";
import { once } from "node:events";
import { Agent, request as httpRequest } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";

import {
  currentXid,
  instrumentFetch,
  middleware,
  transaction,
  withoutXid,
  withXid,
  xidHeaders,
} from "accede";
import express from "express";

import {
  checkXidsStayApart,
  joining,
  newPool,
  OTHER_XID,
  proofOf,
  serve,
  serveJoined,
  XID,
} from "./support.js";

const EVENT_STREAM = { "content-type": "text/event-stream" };
const fetch = instrumentFetch();
const showXid = (_, response) => response.end(currentXid() ?? "none");
const showHeaders = (request, response) => response.end(JSON.stringify(request.headers));

async function ask(url, options) {
  const [response] = await once(httpRequest(url, options).end(), "response");
  return `${response.statusCode} ${await text(response)}`;
}

test("XIDs stay apart through fetch, Express and a pool of two", async (t) => {
  const pool = newPool(t);
  const app = express().use(middleware(), express.text());
  app.post("/", async (request, response) => {
    const insert = pool.query("INSERT INTO customer (email) VALUES ($1)", [request.body]);
    response.end(await insert.then(() => "", String));
  });
  const url = await serve(t, app);
  const add = async (...request) =>
    assert.ifError((await (await fetch(...request)).text()) || null);
  const ways = [
    (body) => add(url, { method: "POST", body }),
    (body) => add(new Request(url, { method: "POST", body })),
  ];
  await checkXidsStayApart(ways, { withLocal: false });
});

test("headers are read by the protocol's rules", async (t) => {
  const url = await serveJoined(t, showXid);
  const seata = `0.0.0.0:0:${BigInt(`0x${XID}`)}`;
  for (const [headers, expected] of [
    [{}, "200 none"],
    [{ "x-accede-deadline-ms": "x" }, "200 none"],
    [{ "X-Accede-Xid": XID.toUpperCase() }, `200 ${XID}`],
    [{ tx_xid: seata }, `200 ${XID}`],
    [{ "x-accede-xid": [XID, XID], tx_xid: XID }, `200 ${XID}`],
    [{ "x-accede-xid": [XID, OTHER_XID] }, "400 the request names two"],
    [{ "x-accede-xid": XID, tx_xid: OTHER_XID }, "400 the request names two"],
    [{ tx_xid: "192.168.0.1:8091:2612341069705662465" }, "400 header tx_xid"],
    ...["", "0".repeat(16), "8".padEnd(16, "0"), XID.slice(1), `${XID}'`, "ÿ".repeat(16)].map(
      (xid) => [{ "x-accede-xid": xid }, "400 header x-accede-xid"],
    ),
    [{ "x-accede-call": "not an id" }, "200 none"],
    [{ "x-accede-xid": XID, "x-accede-call": ["a", "a"] }, `200 ${XID}`],
    [{ "x-accede-xid": XID, "x-accede-call": ["a", "b"] }, "400 the request names two calls"],
    ...["", "a b", "ÿ", "a".repeat(65)].map((id) => [
      { "x-accede-xid": XID, "x-accede-call": id },
      "400 header x-accede-call",
    ]),
    ...["", "-1", "+5", "4294967296"].map((ms) => [
      { "x-accede-xid": XID, "x-accede-deadline-ms": ms },
      "400 header x-accede-deadline-ms",
    ]),
  ]) {
    const answer = await ask(url, { headers: { ...headers, ...proofOf(XID) } });
    assert.ok(answer.startsWith(expected), `${JSON.stringify(headers)}: ${answer}`);
  }
});

test("strict middleware refuses only writes without an XID", async (t) => {
  const url = await serveJoined(t, showXid, { strict: true });
  assert.equal(await ask(url, { method: "GET" }), "200 none");
  assert.match(await ask(url, { method: "POST" }), /^400 this service requires a transaction/);
  const headers = { tx_xid: XID, ...proofOf(XID) };
  assert.equal(await ask(url, { method: "POST", headers }), `200 ${XID}`);
});

test("a request inherits no XID from its connection or its server", async (t) => {
  const url = await withXid(OTHER_XID, () => serveJoined(t, showXid));
  const agent = new Agent({ keepAlive: true, maxSockets: 1 });
  assert.equal(await ask(url, { agent, headers: joining(XID) }), `200 ${XID}`);
  assert.equal(await ask(url, { agent }), "200 none");
});

test("the XID reaches the events of a body that comes late", async (t) => {
  const url = await serveJoined(t, (request, response) => {
    response.writeHead(200, EVENT_STREAM).flushHeaders();
    request.resume().on("end", () => showXid(request, response));
  });
  const request = httpRequest(url, { method: "POST", headers: joining(XID) });
  request.flushHeaders();
  const [response] = await once(request, "response");
  request.end("late");
  assert.equal(await text(response), XID);
});

test("the XID reaches the events of a response that the caller abandons", async (t) => {
  let report;
  const seen = new Promise((resolve) => (report = resolve));
  const url = await serveJoined(t, (_, response) => {
    response.on("close", () => report(currentXid()));
    response.writeHead(200, EVENT_STREAM).flushHeaders();
  });
  const request = httpRequest(url, { headers: joining(XID) }).end();
  (await once(request, "response"))[0].destroy();
  assert.equal(await seen, XID);
});

test("fetch replaces stale headers, keeps the others, and changes no argument", async (t) => {
  const url = await serve(t, showHeaders);
  const given = {
    "x-accede-xid": OTHER_XID,
    tx_xid: OTHER_XID,
    "x-accede-deadline-ms": "1",
    "x-accede-call": "forwarded",
    a: "b",
  };
  const headers = new Headers(given);
  for (const request of [
    [url, { headers }],
    [new URL(url), { headers: given }],
    [new Request(url, { headers })],
  ]) {
    const seen = await withXid(XID, async () => (await fetch(...request)).json());
    const [callId] = /^[0-9a-f]{16}$/.exec(seen["x-accede-call"]);
    assert.deepEqual(
      Object.keys(given).map((name) => seen[name]),
      [XID, undefined, undefined, callId, "b"],
    );
  }
  assert.deepEqual(Object.fromEntries(headers), given);
});

test("the XID and the time left pass through a redirect and a second service", async (t) => {
  const last = await serve(t, showHeaders);
  const middle = await serveJoined(t, async (_, response) => {
    response.end((await ask(last, { headers: xidHeaders() })).slice("200 ".length));
  });
  const first = await serve(t, (_, response) =>
    response.writeHead(307, { location: middle }).end(),
  );
  const call = async () => (await fetch(first)).json();
  await transaction("test", async (xid) => {
    const seen = await call();
    assert.equal(seen["x-accede-xid"], xid);
    const left = Number(seen["x-accede-deadline-ms"]);
    assert.ok(left > 0 && left < 60_000, `${left} ms are left`);
    assert.equal((await withoutXid(call))["x-accede-xid"], undefined);
  });
});

test("middleware that was not called says so", async (t) => {
  const url = await serve(t, express().set("env", "test").use(middleware));
  assert.match(await ask(url), /^500 .*with parentheses/s);
});
