// What the shared scenarios of failed calls leave to each driver, client and framework.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";

import * as accede from "accede";
import { afterCommit, local, outcome, transaction } from "accede";
import axios from "axios";
import express from "express";

import { LIBRARIES, newPostgres } from "./libraries.js";
import * as mysql from "./mysql.js";
import {
  CONFLICT,
  eventually,
  gate,
  heedlessFetch,
  newPool,
  rolledBack,
  serve,
  serveJoined,
} from "./support.js";

const DRIVERS = {
  pg: [LIBRARIES.pg, "customer"],
  "postgres.js 3": [LIBRARIES["postgres.js 3"], "customer"],
  "postgres.js 4": [LIBRARIES["postgres.js 4"], "customer"],
  mysql2: [mysql.LIBRARIES.mysql2, "buyer"],
  mariadb: [mysql.LIBRARIES["Sequelize on mariadb"], "buyer"],
};
const write = () => afterCommit(() => {});

/** Runs the work in a called request, and compares what its response says about writes. */
async function checkWritten(t, expected, work, body = /^$/) {
  const url = await serveJoined(t, async (_, response) => {
    response.setHeader("x-accede-written", "forwarded");
    response.end(await work().then(() => "", String));
  });
  // From outside, or the called request's writes would also count for its caller.
  const headers = accede.xidHeaders();
  const response = await local(() => fetch(url, { headers }));
  assert.match(await response.text(), body);
  assert.equal(response.headers.get("x-accede-written"), expected, String(work));
}

for (const [name, [open, table]] of Object.entries(DRIVERS)) {
  test(`${name}: only a request's own committed writes count`, async (t) => {
    const { run, begin } = await open(t, 2);
    const add = (tx) => run(`INSERT INTO ${table} (email) VALUES ('${randomUUID()}')`, tx);
    await rolledBack(async () => {
      await checkWritten(t, "0", () =>
        begin(async (tx) => {
          await run("SELECT 1", tx);
          await checkWritten(t, "1", () => add());
          await checkWritten(t, "1", () => begin(add));
        }),
      );
      await checkWritten(t, "0", () => run(`DELETE FROM ${table} WHERE id = -1`));
      await checkWritten(t, "0", () => assert.rejects(begin((tx) => add(tx).then(assert.fail))));
      await checkWritten(t, "0", () => local(add));
    });
  });

  test(`${name}: a commit must follow a caught conflict`, async (t) => {
    const { run, begin } = await open(t, 1);
    const conflict = async (tx) => {
      if (table === "customer") return run(CONFLICT, tx);
      const { first, second, isFirstDone } = await mysql.deadlock(t);
      await run(first, tx);
      isFirstDone();
      return run(second, tx);
    };
    const caught = () => assert.rejects(begin(conflict));
    await assert.rejects(transaction("test", caught), /was not repeated/);
    // The proxy wants the repeat to return to the table.
    const reread = (tx) => run(`SELECT 1 FROM ${table} LIMIT 1`, tx);
    await transaction("test", () => caught().then(() => begin(reread)));
  });
}

test("only a commit makes up for a conflict on a reserved connection", async (t) => {
  for (const version of [3, 4]) {
    const sql = newPostgres(t, version, 1);
    const work = (end) => async () => {
      const reserved = await sql.reserve();
      await assert.rejects(reserved.unsafe(CONFLICT));
      for (const text of ["BEGIN", "SAVEPOINT a", "ROLLBACK TO a", "SELECT 1", end])
        await reserved.unsafe(text);
      reserved.release();
    };
    await assert.rejects(transaction("test", work("ROLLBACK")), /was not repeated/);
    await transaction("test", work("COMMIT"));
  }
});

test("a commit whose answer is lost counts as a write and rolls back, and a SELECT does not", async (t) => {
  for (const [first, last, written, body] of [
    ["BEGIN", "COMMIT", "1", /must roll back: a connection to the proxy failed/],
    ["SELECT 1", "SELECT 2", "0"],
  ]) {
    const client = (await newPool(t).connect()).on("error", () => {});
    const work = async () => {
      await client.query(first);
      const lost = client.query(last);
      client.connection.stream.destroy();
      await assert.rejects(lost);
    };
    await rolledBack(() => checkWritten(t, written, work, body)).finally(() => client.release(true));
  }
});

test("a 429 after a write rolls back", async (t) => {
  const url = await serveJoined(t, (_, response) => response.writeHead(429).end(void write()));
  await rolledBack(async (xid) => {
    await heedlessFetch(url);
    assert.equal(await outcome(xid), "rolled-back");
  });
});

test("a call counts unless it is safe, or its response denies a write", async (t) => {
  const bare = await serve(t, (_, response) => response.end());
  const reader = await serveJoined(t, (_, response) => response.end());
  const writer = await serveJoined(t, (_, response) => response.end(void write()));
  const api = accede.instrumentAxios(axios.create({ proxy: false }), { strict: false });
  await rolledBack(async () => {
    for (const send of [accede.instrumentFetch({ strict: false }), api]) {
      await checkWritten(t, "0", () => send(bare));
      await checkWritten(t, "0", () => send(reader, { method: "POST" }));
      await checkWritten(t, "1", () => send(bare, { method: "POST" }));
      await checkWritten(t, "1", () => send(writer));
    }
  });
});

test("a response that fails or breaks after a write has rolled back by then", async (t) => {
  for (const isStream of [false, true]) {
    for (const fail of [() => assert.fail(), (response) => response.destroy()]) {
      const seen = gate();
      const app = express().set("env", "test").use(accede.middleware());
      app.get("/", async (_, response) => {
        await write();
        if (isStream) response.type("text/event-stream").write("data: 1\n\n");
        if (isStream) await seen;
        fail(response);
      });
      await rolledBack(async (xid) => {
        const response = await heedlessFetch(await serve(t, app)).catch(() => {});
        seen.open();
        if (isStream) await assert.rejects(response.text());
        assert.equal(await outcome(xid), "rolled-back");
      });
    }
  }
});

test("a caller may leave a stream that has written, but not a request without a response", async (t) => {
  const [closed, controller] = [gate(), new AbortController()];
  const url = await serveJoined(t, async (request, response) => {
    await write();
    response.on("close", () => closed.open(response.destroy()));
    if (request.url === "/slow") controller.abort();
    else response.setHeader("content-type", "text/event-stream").write("data: 1\n\n");
  });
  await transaction("test", async () => {
    await (await heedlessFetch(url)).body.cancel();
    await closed;
  });
  await rolledBack(async (xid) => {
    await assert.rejects(heedlessFetch(`${url}/slow`, { signal: controller.signal }));
    await eventually(async () => assert.equal(await outcome(xid), "rolled-back"));
  });
});

test("a request that is safe to repeat may fail or break off after a write", async (t) => {
  const seen = gate();
  const url = await serveJoined(t, async ({ url }, response) => {
    if (url !== "/unsafe") accede.safeToRepeat();
    await write();
    if (url === "/stream") {
      response.setHeader("content-type", "text/event-stream").write("data: 1\n\n");
      await seen;
    }
    if (url === "/stream" || url === "/abort") response.destroy();
    else response.writeHead(Number(url.slice(1)) || 503).end();
  });
  accede.safeToRepeat();
  await transaction("test", async () => {
    for (const [status, written] of Object.entries({ 200: "1", 404: "0", 429: "0" })) {
      const { headers } = await heedlessFetch(`${url}/${status}`);
      assert.equal(headers.get("x-accede-written"), written);
    }
    await assert.rejects(heedlessFetch(`${url}/abort`));
    const stream = await heedlessFetch(`${url}/stream`);
    seen.open();
    await assert.rejects(stream.text());
  });
  const unsafe = transaction("test", () => heedlessFetch(`${url}/unsafe`));
  await assert.rejects(unsafe, /responded with 503; .* call safeToRepeat/);
});
