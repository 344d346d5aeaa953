// The middleware watches handlers, which must neither add nor hide an error of the process.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";

import { transaction } from "accede";

/** Prints the events of the process during three requests: plain, with an XID, and with an id too. */
const program = (listener) => `
  import { once } from "node:events";
  import { createServer } from "node:http";
  import { setTimeout as sleep } from "node:timers/promises";
  import { middleware, withXid, xidHeaders } from "accede";

  const join = middleware();
  const failAfter = (awaited) => async (request, response) => {
    await awaited();
    response.writeHead(409).end();
    throw new Error("sold out");
  };
  const fail = failAfter(() => sleep(1));
  const afterThenable = failAfter(() => ({ then: (resolve) => setTimeout(resolve, 1) }));
  const afterValue = failAfter(() => 1);
  const handled = (handle) => (...args) => {
    const result = handle(...args);
    result.catch(() => {});
    return result;
  };
  const throwing = (request, response) => {
    response.writeHead(409).end();
    throw new Error("sold out");
  };
  const bare = (handle) => (request, response) => join(request, response, () => handle(request, response));
  const app = async (name, handle) => (await import(name)).default().use(join).post("/", handle);

  const server = createServer(${listener}).listen(0, "127.0.0.1");
  await once(server, "listening");
  let events;
  for (const event of ["unhandledRejection", "uncaughtException"]) process.on(event, () => events.push(event));
  const xid = await withXid(process.argv[1], xidHeaders);
  for (const headers of [{}, xid, { ...xid, "x-accede-call": "1" }]) {
    events = [];
    // An exception breaks the parser of its connection.
    const request = { method: "POST", headers: { ...headers, connection: "close" } };
    await fetch("http://127.0.0.1:" + server.address().port, request).catch(() => {});
    await sleep(20);
    console.log(events.join());
  }
  process.exit();
`;

for (const [listener, event] of [
  ['await app("express4", handled(fail))', ""],
  ['await app("express4", handled(afterThenable))', ""],
  ['await app("express4", afterThenable)', "unhandledRejection"],
  ['await app("express4", afterValue)', "unhandledRejection"],
  ['await app("express4", fail)', "unhandledRejection"],
  ['await app("express", fail)', ""],
  ["bare(handled(afterValue))", ""],
  ["bare(afterThenable)", "unhandledRejection"],
  ["bare(fail)", "unhandledRejection"],
  ["bare(throwing)", "uncaughtException"],
]) {
  test(`${listener} causes ${event || "no event"}, with and without a transaction`, async () => {
    const args = ["--input-type=module", "--eval", program(listener)];
    const run = (xid) => promisify(execFile)("node", [...args, xid], { cwd: import.meta.dirname });
    assert.equal((await transaction("test", run)).stdout, `${event}\n`.repeat(3));
  });
}
