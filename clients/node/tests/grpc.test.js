import assert from "node:assert/strict";
import { before, test } from "node:test";
import { promisify } from "node:util";

import grpc from "@grpc/grpc-js";
import {
  afterCommit,
  currentXid,
  grpcClientInterceptor,
  grpcServerInterceptor,
  local,
  outcome,
  retry,
  rollBackOnly,
  transaction,
} from "accede";

import {
  checkXidsStayApart,
  detached,
  emails,
  INSERT,
  installCommitFaults,
  joining,
  locally,
  newPool,
  rolledBack,
  STILL_RUNNING,
  undecided,
} from "./support.js";

const { ABORTED, FAILED_PRECONDITION, INVALID_ARGUMENT, NOT_FOUND, UNAVAILABLE } = grpc.status;

const method = (path, isStream) => ({
  path,
  requestStream: isStream,
  responseStream: isStream,
  requestSerialize: Buffer.from,
  requestDeserialize: String,
  responseSerialize: Buffer.from,
  responseDeserialize: String,
});
const SERVICE = {
  unary: method("/test.Shop/Unary", false),
  stream: method("/test.Shop/Stream", true),
  check: method("/grpc.health.v1.Health/Check", false),
};

before(installCommitFaults);

async function connect(t, handlers, options = {}) {
  const { server: serverOptions, client: clientOptions, layers = 1, channel } = options;
  const interceptors = Array(layers).fill(grpcServerInterceptor(serverOptions));
  const server = new grpc.Server({ interceptors });
  server.addService(SERVICE, handlers);
  const bind = promisify(server.bindAsync.bind(server));
  const port = await bind("127.0.0.1:0", grpc.ServerCredentials.createInsecure());
  const Client = grpc.makeGenericClientConstructor(SERVICE, "Shop");
  const client = new Client(`127.0.0.1:${port}`, grpc.credentials.createInsecure(), {
    interceptors: Array(layers || 1).fill(grpcClientInterceptor(clientOptions)),
    "grpc.enable_http_proxy": 0,
    ...channel,
  });
  t.after(() => {
    client.close();
    server.forceShutdown();
  });
  const [unary, check] = [client.unary, client.check].map((call) => promisify(call.bind(client)));
  return { client, unary, check, stream: (text) => client.stream().end(text).toArray() };
}

test("a call that has lost its XID is marked after a refused write, also one further on", async (t) => {
  const pool = newPool(t);
  const { client, unary } = await connect(t, {
    async unary({ request }, respond) {
      if (request === "write") await pool.query(INSERT, ["lost"]).catch(() => {});
      if (request === "pass on") await unary("write");
      respond(null, "");
    },
  });
  const marksOf = (text) =>
    new Promise((resolve) => client.unary(text, () => {}).on("status", resolve)).then(
      ({ code, metadata }) => [code, ...metadata.get("x-accede-rollback-only")],
    );
  const marks = await Promise.all(["read", "write", "pass on"].map(marksOf));
  assert.deepEqual(marks, [[0], [0, "1"], [0, "1"]]);
});

test("a transaction that writes and sends an error status rolls back", async (t) => {
  let ended;
  const { unary } = await connect(t, {
    unary(_, respond) {
      ended = transaction("test", () => afterCommit(() => {}).then(() => respond({ code: NOT_FOUND })));
    },
  });
  await assert.rejects(local(() => unary("order")), { code: NOT_FOUND });
  await assert.rejects(ended, { detail: /error status 5/ });
});

test("XIDs stay apart in unary calls, streams and callbacks", async (t) => {
  const pool = newPool(t);
  const { client, unary, stream } = await connect(t, {
    unary: ({ request }, respond) =>
      (request !== "ping" ? pool.query(INSERT, [request]) : Promise.resolve()).then(
        () => respond(null, ""),
        ({ message }) => respond(new Error(message)),
      ),
    stream: (call) =>
      call.on("data", (email) =>
        pool.query(INSERT, [email]).then(
          () => call.end(),
          ({ message }) => call.emit("error", new Error(message)),
        ),
      ),
  });
  const inCallback = (email) =>
    new Promise((done) => client.unary("ping", () => done(unary(email))));
  await checkXidsStayApart([unary, stream, inCallback], { withLocal: false });
});

test("the status waits for the local commit, and is ABORTED if that fails", async (t) => {
  const pool = newPool(t);
  const unary = ({ request }, respond) =>
    locally(pool, async (client) => {
      await client.query(INSERT, [request]);
      respond(null, "taken");
    }).catch(() => {});
  const shop = await connect(t, { unary });
  assert.equal(await transaction("test", () => shop.unary("grpc slow")), "taken");
  const swallowed = () => assert.rejects(shop.unary("grpc bad"), { code: ABORTED });
  await assert.rejects(transaction("test", swallowed), { detail: /Shop\/Unary .* status 10/ });
  assert.deepEqual(await emails("grpc"), ["grpc slow"]);
});

test("a stream's messages pass, and its status carries the verdict", async (t) => {
  const stream = (call) => {
    call.write(currentXid());
    call.resume().on("end", () => {
      rollBackOnly("sold out \ud800");
      call.end();
    });
  };
  const { client } = await connect(t, { stream });
  const attempt = transaction("test", async (xid) => {
    const call = client.stream();
    for await (const message of call) {
      assert.equal(message, xid);
      call.end();
    }
  });
  await assert.rejects(attempt, { code: ABORTED, details: /sold out/ });
});

test("an allowed status commits, and an unawaited call does not", async (t) => {
  const unary = ({ request }, respond) => request !== "hang" && respond({ code: NOT_FOUND });
  const shop = await connect(t, { unary }, { client: { allow: [NOT_FOUND] } });
  await transaction("test", () => assert.rejects(shop.unary("x"), { code: NOT_FOUND }));
  const unawaited = transaction("test", () => void shop.unary("hang").catch(() => {}));
  await assert.rejects(unawaited, STILL_RUNNING);
});

test("retries repeats a transaction after a conflict in its call, and no other error", async (t) => {
  const pool = newPool(t);
  const unary = ({ request }, respond) =>
    pool.query(`DO $$ BEGIN RAISE ${request}; END $$`).catch(() => respond({ code: NOT_FOUND }));
  const shop = await connect(t, { unary });
  const errors = ["serialization_failure", "check_violation", "unreached"];
  const order = transaction("test", () => shop.unary(errors.shift()), { retries: 2 });
  await assert.rejects(order, { code: NOT_FOUND });
  assert.deepEqual(errors, ["unreached"]);
});

test("a strict server refuses missing and invalid XIDs, but answers health checks", async (t) => {
  const handlers = { unary: assert.fail, check: (_, respond) => respond(null, "serving") };
  const { unary, check } = await connect(t, handlers, { server: { strict: true } });
  await assert.rejects(unary("x"), { code: FAILED_PRECONDITION });
  const metadata = new grpc.Metadata();
  metadata.set("x-accede-xid", "x");
  await assert.rejects(unary("x", metadata), { code: INVALID_ARGUMENT });
  metadata.set("x-accede-xid", await transaction("victim", (xid) => xid));
  await assert.rejects(unary("x", metadata), { code: INVALID_ARGUMENT, details: /x-accede-proof/ });
  assert.equal(await check("x"), "serving");
});

test("an allowed status does not hide rollback-only", async (t) => {
  const metadata = new grpc.Metadata();
  metadata.set("own", "kept");
  const unary = ({ request }, respond) => {
    rollBackOnly();
    const error = { code: NOT_FOUND, ...(request === "with metadata" && { metadata }) };
    respond(request === "ok" ? null : error, "");
  };
  const shop = await connect(t, { unary }, { client: { allow: [NOT_FOUND, ABORTED] } });
  for (const [request, code, own] of [
    ["ok", ABORTED, []],
    ["bare", NOT_FOUND, []],
    ["with metadata", NOT_FOUND, ["kept"]],
  ]) {
    const attempt = transaction("test", async () => {
      const error = await shop.unary(request).catch((error) => error);
      assert.deepEqual([error.code, error.metadata.get("own")], [code, own]);
    });
    await assert.rejects(attempt, { name: "RolledBackError", detail: /must roll back/ });
  }
  assert.deepEqual(metadata.getMap(), { own: "kept" });
});

test("a failure after a write has rolled back when its status arrives", async (t) => {
  const unary = ({ request }, respond) => {
    const [code, written] = request.split(" ");
    if (written === "1") afterCommit(() => {});
    respond({ code: Number(code) });
  };
  const shop = await connect(t, { unary });
  for (const [code, written, expected] of [
    [UNAVAILABLE, "0", "active"],
    [NOT_FOUND, "1", "rolled-back"],
    [UNAVAILABLE, "1", "rolled-back"],
  ]) {
    await rolledBack(async (xid) => {
      const error = await shop.unary(`${code} ${written}`).catch((error) => error);
      const seen = [error.code, ...error.metadata.get("x-accede-written"), await outcome(xid)];
      assert.deepEqual(seen, [code, written, expected]);
    });
  }
});

test("retry does not repeat a call", async (t) => {
  let calls = 0;
  const { unary } = await connect(t, { unary: (_, respond) => respond(null, String(++calls)) });
  const attempt = async () => {
    await unary("take");
    if (calls === 1) throw Object.assign(new Error("conflict"), { code: "40001" });
  };
  await assert.rejects(
    transaction("test", () => retry(attempt)),
    { code: "40001" },
  );
});

test("detached work can make no call", async (t) => {
  const handler = t.mock.fn((call, respond) => (respond ? respond(null, "") : call.end()));
  const { unary, stream } = await connect(t, { unary: handler, stream: handler });
  await unary("connects");
  for (const call of [unary, stream]) {
    const attempt = detached(() => call("x"));
    await assert.rejects(attempt, { code: FAILED_PRECONDITION, details: /outlived .* rolled back/ });
  }
  await unary("still works");
  assert.equal(handler.mock.callCount(), 2);
});

test("a late call waits for the decision, unless it is canceled or times out", async (t) => {
  const { client, unary, stream } = await connect(t, {
    unary: (_, respond) => respond(null, currentXid() ?? "ordinary"),
    stream: (call) => call.on("data", (text) => call.write(text)).on("end", () => call.end()),
  });
  const calls = await undecided(t, () => Promise.all([unary("x"), stream("x")]));
  assert.deepEqual(await calls.commit(), ["ordinary", ["x"]]);
  const timed = await undecided(t, () => unary("x", { deadline: Date.now() + 50 }));
  await assert.rejects(timed.result, { code: grpc.status.DEADLINE_EXCEEDED });
  const cancel = () => new Promise((resolve) => client.unary("x", resolve).cancel());
  assert.equal((await (await undecided(t, cancel)).result).code, grpc.status.CANCELLED);
});

test("work that outlives a call follows the outcome, or stays ordinary", async (t) => {
  const pool = newPool(t);
  let start, late;
  const handler = ({ request }, respond) => {
    late = new Promise((resolve) => (start = resolve)).then(() => pool.query(INSERT, [request]));
    respond(null, "");
  };
  const { unary } = await connect(t, { unary: handler });
  const call = (email) => unary(email).then(() => start());
  await transaction("test", () => call("outliving committed")).then(() => late);
  await local(() => call("outliving ordinary")).then(() => late);
  await rolledBack(() => call("outliving undone").then(() => void late.catch(() => {})));
  await assert.rejects(late, { code: "0A000" });
  assert.deepEqual(await emails("outliving"), ["outliving committed", "outliving ordinary"]);
});

test("localByDefault does not cover a caller that has lost its context", async (t) => {
  const pool = newPool(t);
  const unary = ({ request }, respond) =>
    pool.query(INSERT, [request]).then(
      () => respond(null, "written"),
      ({ code }) => respond(null, code),
    );
  const shop = await connect(t, { unary });
  assert.equal(await shop.unary("by default, lost"), "0A000");
  assert.equal(await local(() => shop.unary("by default")), "written");
});

test("a success must confirm the XID", async (t) => {
  const unary = (call, respond) => {
    if (call.request === "own head") call.sendMetadata(new grpc.Metadata());
    respond(null, "");
  };
  const shop = await connect(t, { unary, stream: (call) => call.end() });
  await transaction("test", () =>
    Promise.all([shop.unary("x"), shop.unary("own head"), shop.stream("x")]),
  );
  const bare = await connect(t, { unary }, { layers: 0 });
  const swallowed = () => assert.rejects(bare.unary("x"), { code: FAILED_PRECONDITION });
  await assert.rejects(transaction("test", swallowed), { detail: /does not confirm/ });
});

test("each call has a new id, and starts once through two layers", async (t) => {
  const unary = ({ metadata }, respond) => {
    afterCommit(() => {});
    respond(null, metadata.get("x-accede-call").join());
  };
  const stream = (call) => call.on("data", (text) => call.write(text)).on("end", () => call.end());
  const shop = await connect(t, { unary, stream }, { layers: 2 });
  const metadata = new grpc.Metadata();
  metadata.set("x-accede-call", "forwarded");
  await transaction("test", async () => {
    const ids = [await shop.unary("x", metadata), await shop.unary("x", metadata)];
    assert.match(ids.join(), /^([0-9a-f]{16}),(?!\1)[0-9a-f]{16}$/);
    assert.deepEqual(await shop.stream("x"), ["x"]);
  });
});

test("the channel's retry runs only if the first attempt has not written", async (t) => {
  const ids = [];
  const unary = ({ request, metadata }, respond) => {
    if (request === "write") afterCommit(() => {});
    respond(ids.push(...metadata.get("x-accede-call")) === 1 ? { code: NOT_FOUND } : null, "done");
  };
  const retryPolicy = {
    maxAttempts: 2,
    initialBackoff: "0.001s",
    maxBackoff: "0.001s",
    backoffMultiplier: 1,
    retryableStatusCodes: [NOT_FOUND],
  };
  const config = { methodConfig: [{ name: [{ service: "test.Shop" }], retryPolicy }] };
  const channel = { "grpc.service_config": JSON.stringify(config) };
  const shop = await connect(t, { unary }, { channel });
  assert.equal(await transaction("test", () => shop.unary("read")), "done");
  assert.deepEqual(ids, [ids[0], ids[0]]);
  ids.length = 0;
  const error = await transaction("test", () => shop.unary("write")).catch((error) => error);
  const mark = error.metadata.get("x-accede-rollback-only");
  assert.deepEqual([error.code, mark, ids.length], [ABORTED, ["1"], 1]);
});

test("a repeat of a call that has written and succeeded does not run", async (t) => {
  const unary = t.mock.fn((_, respond) => afterCommit(() => {}).then(() => respond(null, "")));
  const shop = await connect(t, { unary });
  const interceptors = [(options, next) => new grpc.InterceptingCall(next(options))];
  await rolledBack(async (xid) => {
    const metadata = grpc.Metadata.fromHttp2Headers({ ...joining(xid), "x-accede-call": "a" });
    await shop.unary("x", metadata, { interceptors });
    const repeat = shop.unary("x", metadata, { interceptors });
    await assert.rejects(repeat, { code: ABORTED, details: /was repeated/ });
  });
  assert.equal(unary.mock.callCount(), 1);
});

test("a call that is passed on with its metadata runs in both services", async (t) => {
  const last = await connect(t, { unary: (_, respond) => respond(null, "taken") });
  const interceptors = [(options, next) => new grpc.InterceptingCall(next(options))];
  const unary = ({ request, metadata }, respond) =>
    last.client.unary(request, metadata, { interceptors }, respond);
  const shop = await connect(t, { unary }, { layers: 2 });
  assert.equal(await transaction("test", () => shop.unary("x")), "taken");
});
