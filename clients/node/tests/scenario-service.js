// The service for clients/testing/scenarios, with Express and Knex.

import { AsyncResource } from "node:async_hooks";
import { pipeline } from "node:stream/promises";

import * as accede from "accede";
import express from "express";
import knex from "knex";

const { DATABASE_URL, PORT, WEBHOOK_SECRET } = process.env;
const connection = `${DATABASE_URL}?options=-c%20accede.xid%3Drequired`;
const db = accede.instrumentKnex(knex({ client: "pg", connection }));
const fetch = accede.instrumentFetch({ strict: true, allow: [404] });
const verifier = new accede.Verifier(WEBHOOK_SECRET);
const withoutContext = AsyncResource.bind((work) => work());

const save = (id, tx = db) => tx("entry").insert({ id });

async function post(url, steps) {
  const response = await fetch(url, { method: "POST", body: JSON.stringify(steps) });
  const text = await response.text();
  if (!response.ok && response.status !== 404) throw new Error(text);
}

function nameOf(error) {
  if (error instanceof accede.RolledBackError) return `${error.name}:${error.code}`;
  if (error instanceof accede.AccedeError) return error.name;
  return error.severity ? error.code : "failed";
}

/** Returns the function that runs the steps of one request. */
function interpreter(request, notes, unfinished) {
  const actions = {
    write: (id) => db.transaction((tx) => save(id, tx)),
    add: (id, amount) => db("account").where({ id }).increment("balance", amount),
    count: async (id) => notes.push((await db("entry").where({ id }).count().first()).count),
    async pending(id) {
      const tx = await db.transaction();
      unfinished.push(tx);
      await tx.raw("SELECT add_entry(?)", [id]);
    },
    publish: (id) => db.transaction((tx) => accede.publish(tx, "entry.saved", id)),
    async receive(id) {
      const note = await db.transaction(async (tx) => {
        if (!(await accede.receive(tx, verifier, "scenarios", request))) return "duplicate";
        await save(id, tx);
        return "received";
      });
      notes.push(note);
    },
    call: post,
    respond: (status) => request.res.status(status),
    after_commit: (id) => accede.afterCommit(() => save(id)),
    after_rollback: (id) => accede.afterRollback(() => save(id)),
    async outcome(xid) {
      const outcome = await accede.outcome(xid);
      notes.push(Object.keys(accede.Outcome).find((name) => accede.Outcome[name] === outcome));
    },
    roll_back_only: () => accede.rollBackOnly("asked"),
    fail: () => Promise.reject(new Error("the application failed")),
    transaction: (steps) => accede.transaction("scenario", () => run(steps), { timeoutMs: 30_000 }),
    keyed: (key, steps) =>
      accede.transaction("scenario", () => run(steps), { key, request: key, timeoutMs: 30_000 }),
    local: (steps) => accede.local(() => run(steps)),
    retry: (steps) => accede.retry(() => run(steps)),
    catch: (steps) => run(steps).catch((error) => notes.push(nameOf(error))),
    lose: (steps) => withoutContext(() => run(steps)),
  };
  async function run(steps) {
    for (const [name, ...args] of steps) await actions[name](...args);
  }
  return run;
}

const app = express();
app.use(accede.middleware({ localByDefault: true }));

app.get("/health", (_request, response) => response.end());

app.post("/take", async (request, response) => {
  await db.transaction(async (tx) => {
    await save(request.query.id, tx);
    response.json({ taken: true });
  });
});

app.post("/order", async (request, response) => {
  await db.transaction((tx) =>
    accede.transaction("order", async () => {
      await save(request.query.id, tx);
      await post(request.query.url, []);
    }),
  );
  response.end();
});

app.post("/hook", async (request, response) => {
  await db.transaction(async (tx) => {
    await save(request.query.id, tx);
    await accede.afterCommit(() => save(`${request.query.id}-hook`));
  });
  response.end();
});

app.post("/stream", async (request, response) => {
  await pipeline(async function* () {
    for (let left = Number(request.query.bytes); left > 0; left -= 65536) {
      yield Buffer.alloc(Math.min(left, 65536), "x");
    }
    await save(request.query.id);
    yield "done";
  }, response);
});

app.post("/run", express.raw({ type: () => true }), async (request, response) => {
  const [notes, unfinished] = [[], []];
  const run = interpreter(request, notes, unfinished);
  const error = await run(JSON.parse(request.body)).catch(nameOf);
  await Promise.allSettled(unfinished.flatMap((tx) => [tx.commit(), tx.executionPromise]));
  response.status(error ? 500 : response.statusCode).json({ notes, error });
});

app.listen(Number(PORT), "127.0.0.1", (error) => {
  if (error) throw error;
});
