import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";

import {
  instrumentAxios,
  instrumentFetch,
  local,
  retry,
  runSaga,
  transaction,
  withXid,
} from "accede";
import axios from "axios";

import { recorded } from "./callbacks.js";
import { gate, locally, newPool, serve, serveJoined, STILL_RUNNING, XID } from "./support.js";

const strictFetch = instrumentFetch();
const post = (url, send = strictFetch) => send(url, { method: "POST" });
const newAxios = (options) => instrumentAxios(axios.create({ proxy: false }), options);
const order = (work, options) => transaction("order", work, options);
const respond = (_, response) => response.end();

async function checkRefused(problem, mistakes) {
  for (const mistake of mistakes) await assert.rejects(mistake, problem);
}

test("a strict call that may write must be confirmed", async (t) => {
  const bare = await serve(t, respond);
  const other = await serve(t, (_, response) => response.setHeader("x-accede-joined", XID).end());
  await checkRefused(/does not confirm/, [
    () => order(() => post(bare).catch(() => {})),
    () => order(() => post(other, newAxios())),
  ]);
  const joined = await serveJoined(t, respond);
  const moved = await serve(t, (_, response) => response.writeHead(307, { location: joined }).end());
  const gateway = await serve(t, ({ headers }, response) => {
    response.setHeader("x-accede-call", headers["x-accede-call"]);
    response.setHeader("x-accede-joined", [XID, headers["x-accede-xid"]]).end();
  });
  await order(async () => {
    for (const send of [strictFetch, newAxios()])
      await Promise.all([post(joined, send), send(bare), local(() => post(bare, send))]);
    await post(bare, instrumentFetch({ strict: false }));
    await post(gateway);
    await strictFetch(moved, { method: "POST", redirect: "manual" });
  });
});

test("an action or a saga must not run inside an older local transaction", async (t) => {
  const [pool, charge] = [newPool(t), recorded()];
  const enclosed = async (work) => {
    const done = gate();
    const handler = (_, response) => done.open(locally(pool, work).finally(() => response.end()));
    await Promise.all([done, fetch(await serveJoined(t, handler))]);
  };
  await checkRefused(/began before the global one/, [
    () => enclosed(() => order(() => charge())),
    () => enclosed(() => runSaga("trip", [charge.step()])),
    () => locally(pool, (client) => order(() => client.query("SELECT 1").then(() => charge()))),
  ]);
  await order(() => locally(pool, () => charge()));
});

test("a key must have its request", async () => {
  const keyed = (request) => order(() => 1, { key: randomUUID(), request, database: false });
  await checkRefused(/has no request/, [keyed]);
  await keyed(null);
});

test("retry must not repeat a lenient call that may write", async (t) => {
  const url = await serve(t, respond);
  const mistake = (send) => () => {
    const ends = [() => Promise.reject({ code: "40001" }), () => {}];
    return order(() => retry(() => post(url, send).then(ends.shift())).catch(() => {}));
  };
  const lenient = [instrumentFetch({ strict: false }), newAxios({ strict: false })];
  await checkRefused(/repeats? POST/, lenient.map(mistake));
});

test("a task that outlives withXid does not join an unknown XID, and pending work rolls back", async () => {
  const returned = gate();
  const [leaked] = await withXid(XID, () => [returned.then(() => order((xid) => xid))]);
  returned.open();
  assert.notEqual(await leaked, XID);
  const unawaited = (xid) => local(() => withXid(xid, () => void order(gate)));
  await assert.rejects(order(unawaited), STILL_RUNNING);
});

test("an inner transaction must not outlast the response", async (t) => {
  const url = await serveJoined(t, ({ url }, response) =>
    url === "/piped" ? order(() => pipeline(["piped"], response)) : response.end(void order(gate)),
  );
  const call = async (path) => {
    const response = await post(url + path);
    if (response.status === 424) throw new Error(await response.text());
  };
  const problem = /still running after the response/;
  await checkRefused(problem, [() => order(() => call("/unawaited")), () => order(() => call("/piped"))]);
});

test("a released stream must be read to its end, but a short body need not", async (t) => {
  const url = await serveJoined(t, ({ url }, response) => {
    if (url === "/events") response.setHeader("content-type", "text/event-stream");
    response.write(url.startsWith("/long") ? Buffer.alloc(2 ** 21) : "text");
    if (url.endsWith("/ended")) response.end();
  });
  await checkRefused(/still streaming/, [
    () => order(() => post(`${url}/events`)),
    () => order(() => post(`${url}/long`)),
    () => order(() => newAxios().post(`${url}/long`, "", { responseType: "stream" })),
  ]);
  await order(async () => (await post(`${url}/long/ended`)).text());
  assert.equal(await (await order(() => post(`${url}/short/ended`))).text(), "text");
});
