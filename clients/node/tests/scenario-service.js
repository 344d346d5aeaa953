// The service for clients/testing/scenarios, with Express and Knex.

import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import { pipeline } from "node:stream/promises";

import * as accede from "accede";
import express from "express";
import knex from "knex";

const { DATABASE_URL, PORT, PROVIDER_URL, WEBHOOK_SECRET } = process.env;
const db = accede.instrumentKnex(knex({ client: "pg", connection: DATABASE_URL }));
const fetch = accede.instrumentFetch({ allow: [404] });
const verifier = new accede.Verifier(WEBHOOK_SECRET);
const withoutContext = AsyncResource.bind((work) => work());

/** The local transaction of the enclosing step `atomic`. */
const enclosing = new AsyncLocalStorage();
const atomically = (work) => (enclosing.getStore() ? work(enclosing.getStore()) : db.transaction(work));

const save = (id, tx = db) => tx("entry").insert({ id });
const balance = async () => String((await db("account").where({ id: "ann" }).first()).balance);

async function send(method, url, steps) {
  const body = JSON.stringify(steps);
  const response = await (method === "GET"
    ? fetch(`${url}?${new URLSearchParams({ steps: body })}`)
    : fetch(url, { method, body }));
  const text = await response.text();
  if (!response.ok && response.status !== 404) throw new Error(text);
}

const reporting = (handler) => async (call, input) => {
  if (handler === "run" && input === "balance") return balance();
  const { key, result = null, results } = call;
  const body = JSON.stringify({ handler, key, input, result, results });
  const response = await globalThis.fetch(PROVIDER_URL, { method: "POST", body });
  if (response.ok) return response.json();
  throw new (response.status === 410 ? accede.RefusedError : Error)("the provider said no");
};

const actions = new accede.Actions(`http://127.0.0.1:${PORT}/accede`, { secret: WEBHOOK_SECRET });
const handlers = { run: reporting("run"), cancel: reporting("cancel") };
const confirm = reporting("confirm");
const defined = {
  pay: actions.define("pay", { ...handlers, confirm }),
  book: actions.define("book", handlers),
  hurry: actions.define("hurry", { ...handlers, confirm, timeoutMs: 200 }),
};

function stepOf({ label, after, attempts, forward }) {
  const options = { label, after: after ?? undefined, attempts: forward ? "forward" : attempts };
  return defined.book.step(label, options);
}

function nameOf(error) {
  if (error instanceof accede.RolledBackError) return `${error.name}:${error.code}`;
  if (error instanceof accede.AccedeError && error.name !== "Error") return error.name;
  return error.severity ? error.code : "failed";
}

/** Returns the function that runs the steps of one request. */
function interpreter(request, notes, unfinished) {
  const verbs = {
    write: (id) => atomically((tx) => save(id, tx)),
    add: (id, amount) => db("account").where({ id }).increment("balance", amount),
    balance: async () => notes.push(await balance()),
    async count(id) {
      const tx = enclosing.getStore() ?? db;
      notes.push((await tx("entry").where({ id }).count().first()).count);
    },
    atomic: (steps) => (enclosing.getStore() ?? db).transaction((tx) => enclosing.run(tx, run, steps)),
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
    call: (url, steps) => send("POST", url, steps),
    put: (url, steps) => send("PUT", url, steps),
    get: (url, steps) => send("GET", url, steps),
    async plain(url, steps) {
      await (await globalThis.fetch(url, { method: "POST", body: JSON.stringify(steps) })).text();
    },
    respond(status) {
      request.res.status(status);
      if (status >= 300 && status < 400) request.res.location("/health");
    },
    after_commit: (id) => accede.afterCommit(() => save(id)),
    after_rollback: (id) => accede.afterRollback(() => save(id)),
    async outcome(xid) {
      const outcome = await accede.outcome(xid);
      notes.push(Object.keys(accede.Outcome).find((name) => accede.Outcome[name] === outcome));
    },
    roll_back_only: () => accede.rollBackOnly("asked"),
    safe_to_repeat: accede.safeToRepeat,
    fail: () => Promise.reject(new Error("the application failed")),
    transaction: (steps) => accede.transaction("scenario", () => run(steps), { timeoutMs: 30_000 }),
    transaction_with_retries: (steps) =>
      accede.transaction("scenario", () => run(steps), { timeoutMs: 30_000, retries: 2 }),
    sql: (text) => atomically((tx) => tx.raw(text)),
    async keyed(key, request, result, steps) {
      const work = () => run(steps).then(() => result);
      notes.push(await accede.transaction("scenario", work, { key, request, timeoutMs: 30_000 }));
    },
    act: async (name, input) => notes.push(await defined[name](input)),
    async saga(plan) {
      const steps = plan.map(stepOf);
      const results = await accede.runSaga("scenario", steps);
      notes.push(...steps.map(({ name }) => results[name]));
    },
    lock(name, { wait, term, shared, permits }, steps) {
      const work = ({ token }) => {
        notes.push(String(token));
        return run(steps);
      };
      return accede.lock(name, work, { waitMs: 1000 * wait, termMs: 1000 * term, shared, permits });
    },
    local: (steps) => accede.local(() => run(steps)),
    retry: (steps) => accede.retry(() => run(steps)),
    catch: (steps) => run(steps).catch((error) => notes.push(nameOf(error))),
    later(url, steps) {
      const report = (body) => globalThis.fetch(url, { method: "POST", body: JSON.stringify(body) });
      const notes = [];
      void report({})
        .then(() => interpreter(request, notes, [])(steps).catch(nameOf))
        .then((error) => report({ notes, error }));
    },
    async after_block(xid, steps) {
      let release;
      const hasEnded = new Promise((resolve) => (release = resolve));
      const [task] = await accede.withXid(xid, async () => [hasEnded.then(() => run(steps))]);
      release();
      await task;
    },
    lose: (steps) => withoutContext(() => run(steps)),
  };
  async function run(steps) {
    for (const [name, ...args] of steps) await verbs[name](...args);
  }
  return run;
}

const app = express();
app.use(accede.middleware());
app.use("/accede", actions.handler());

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
      await send("POST", request.query.url, []);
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

app.post("/decline", async (request, response) => {
  await accede
    .transaction("decline", async () => {
      if (request.query.id) await save(request.query.id);
      response.status(402);
    })
    .catch(() => response.status(500));
  response.end();
});

app.post("/forgiven", async (request) => {
  if (request.query.id) await save(request.query.id);
  throw new Error("forgiven");
});

app.use("/forgiven", (error, _request, response, next) =>
  error.message === "forgiven" ? response.json({ forgiven: true }) : next(error),
);

app.all("/run", express.raw({ type: () => true }), async (request, response) => {
  const [notes, unfinished] = [[], []];
  const run = interpreter(request, notes, unfinished);
  const error = await run(JSON.parse(request.query.steps ?? request.body)).catch(nameOf);
  await Promise.allSettled(unfinished.flatMap((tx) => [tx.commit(), tx.executionPromise]));
  response.status(error ? 500 : response.statusCode).json({ notes, error });
});

app.listen(Number(PORT), "127.0.0.1", (error) => {
  if (error) throw error;
});
