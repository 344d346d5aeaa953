import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { inspect, promisify } from "node:util";

import {
  afterCommit,
  BeginError,
  Coordinator,
  outcome,
  OutcomeUnknownError,
  transaction,
  withXid,
} from "accede";

import { gate, relay, serve, warning } from "./support.js";

const { env } = process;
const secure = { addresses: env.ACCEDE_TEST_SECURE_COORDINATOR, caFile: env.ACCEDE_TEST_CA_FILE };
const token = env.ACCEDE_TEST_TOKEN;
const tokenFile = `${env.ACCEDE_TEST_WORK}/token`;
const commit = (options) => new Coordinator(options).transaction("test", (xid) => xid);

test("addresses that drop, refuse or serve something else are passed over, once", async (t) => {
  let failures = 0;
  const faults = [
    (response) => response.destroy(),
    (response) => response.end("<html>"),
    (response) => response.end("{}"),
    (response) => response.writeHead(503).end('{"refusal": "NOT_LEADER", "message": "electing"}'),
  ];
  const bad = await Promise.all(
    faults.map((fault) => serve(t, (_, response) => fault(response, failures++))),
  );
  const addresses = `${bad.join(", ")},${env.ACCEDE_COORDINATOR.replace("http://", "")}`;
  const xid = await commit({ addresses, retryForMs: 60_000 });
  assert.equal(await outcome(xid), "committed");
  assert.equal(failures, faults.length);
});

test("an address that stays silent leaves time for the next", async (t) => {
  const addresses = [await serve(t, () => {}), env.ACCEDE_COORDINATOR];
  assert.equal(await outcome(await commit({ addresses })), "committed");
});

test("a commit whose response is lost is repeated", async (t) => {
  let commits = 0;
  const addresses = await relay(
    t,
    (method, r) => method === "Commit" && ++commits < 3 && r.destroy(),
  );
  assert.equal(await outcome(await commit({ addresses })), "committed");
  assert.equal(commits, 3);
});

test("a commit that is never confirmed has an unknown outcome, and is not rolled back", async (t) => {
  const methods = new Set();
  const lose = (method, response) =>
    methods.add(method) && method === "Commit" && response.destroy();
  const error = await commit({ addresses: await relay(t, lose), retryForMs: 3000 }).catch((e) => e);
  assert.ok(error instanceof OutcomeUnknownError, error);
  assert.deepEqual([...methods], ["Begin", "Commit"]);
  assert.equal(await outcome(error.xid), "committed");
});

test("a commit hook waits for hidden rows, and not for the phase two of others", async (t) => {
  for (const hidden of [true, false]) {
    let left = 3;
    const addresses = await relay(t, (method, response, body) => {
      const committing = { ...JSON.parse(body), status: "STATUS_COMMITTING", hidden };
      return method !== "Begin" && left-- > 0 && response.end(JSON.stringify(committing));
    });
    const ran = gate();
    const work = () => afterCommit(() => ran.open(left));
    await new Coordinator({ addresses }).transaction("test", work);
    assert.equal(await ran, hidden ? -1 : 2);
  }
});

test("a commit hook runs after an unknown outcome", async (t) => {
  const addresses = await relay(t, (method, response) => method === "Commit" && response.destroy());
  const ran = gate();
  const coordinator = new Coordinator({ addresses, retryForMs: 1500 });
  const attempt = coordinator.transaction("test", () => afterCommit(ran.open));
  await assert.rejects(attempt, OutcomeUnknownError);
  await ran;
});

test("an undo that is stuck or slow warns, and does not hide the work's error", async (t) => {
  for (const [status, expected] of [
    ["STATUS_STUCK", /is stuck/],
    ["STATUS_ROLLING_BACK", /has not finished/],
  ]) {
    const state = JSON.stringify({ decision: "DECISION_ROLL_BACK", status });
    const addresses = await relay(t, (method, r) => method !== "Begin" && r.end(state));
    const warned = warning(expected);
    const work = () => assert.fail("mine");
    const attempt = new Coordinator({ addresses }).transaction("test", work, { undoWaitMs: 100 });
    await assert.rejects(attempt, /mine/);
    await warned;
  }
});

test("a rollback that fails warns, and does not hide the work's error", async (t) => {
  const refuse = (method, response) => method === "RollBack" && response.writeHead(403).end();
  const coordinator = new Coordinator({ addresses: await relay(t, refuse) });
  const warned = once(process, "warning");
  await assert.rejects(
    coordinator.transaction("test", () => assert.fail("mine")),
    /mine/,
  );
  assert.match((await warned)[0].message, /rolls back at its timeout/);
});

test("without a coordinator the work does not run, and the error names the address", async (t) => {
  const addresses = await serve(t, (request) => request.destroy());
  const attempt = new Coordinator({ addresses, retryForMs: 100 }).transaction("test", assert.fail);
  await assert.rejects(attempt, (e) => e instanceof BeginError && e.message.includes(addresses));
});

test("a transaction that the coordinator does not know has an unknown outcome", async () => {
  await assert.rejects(outcome("7fffffffffffffff"), OutcomeUnknownError);
});

test("TLS works with a token, and a token file is read again", async () => {
  await commit({ ...secure, token });
  const coordinator = new Coordinator({ ...secure, tokenFile });
  writeFileSync(tokenFile, "revoked");
  await assert.rejects(coordinator.transaction("test", assert.fail), BeginError);
  writeFileSync(tokenFile, `\uFEFF${token}\r\n`);
  await coordinator.transaction("test", () => {});
  writeFileSync(tokenFile, `\uFEFF${token}\r\n`, "utf16le");
  await assert.rejects(coordinator.transaction("test", assert.fail), /save it as UTF-8/);
});

test("bad credentials are explained without the secret", async () => {
  for (const [options, expected] of [
    [{ token: `${token}x` }, /token/],
    [{ token: `${token}\nmore` }, /one line/],
    [{ tokenFile: token }, /token file: ENOENT/],
    [{ token, caFile: undefined, retryForMs: 3000 }, /certificate/],
  ]) {
    const error = await commit({ ...secure, ...options }).then(assert.fail, (error) => error);
    assert.match(error.message, expected);
    assert.ok(!inspect(error, { depth: null }).includes(token));
  }
  assert.ok(!inspect(new Coordinator({ ...secure, token }), { depth: null }).includes(token));
});

test("invalid settings are refused when the client is created", () => {
  for (const addresses of ["", [], "grpc://a:1", "a", "a:1/b", "a:99999", "a:1,", "u:secret@a:1"]) {
    const isClear = ({ message }) => /HOST:PORT/.test(message) && !message.includes("secret");
    assert.throws(() => new Coordinator({ addresses }), isClear);
  }
  assert.throws(() => new Coordinator({ addresses: "a.invalid:1", token }), /without TLS/);
  assert.throws(() => new Coordinator({ keyFile: "key" }), /both/);
});

test("a script is configured by its environment, ignores HTTP proxies, and exits", async (t) => {
  const proxy = await serve(t, (request) => request.destroy());
  const script = 'require("accede").transaction("test", () => "done").then(console.log)';
  const { stdout } = await promisify(execFile)(process.execPath, ["--eval", script], {
    cwd: import.meta.dirname,
    env: {
      ACCEDE_COORDINATOR: secure.addresses,
      ACCEDE_CLIENT_CA: secure.caFile,
      ACCEDE_CLIENT_TOKEN: token,
      ACCEDE_CLIENT_TOKEN_FILE: "",
      HTTPS_PROXY: proxy,
      NODE_USE_ENV_PROXY: "1",
    },
  });
  assert.equal(stdout, "done\n");
});

test("a hook that cannot reach the coordinator warns, and lets its process exit", async (t) => {
  const script =
    'const a = require("accede"); a.withXid("1".repeat(16), () => a.afterCommit(Date))';
  const { stderr } = await promisify(execFile)(process.execPath, ["--eval", script], {
    cwd: import.meta.dirname,
    env: { ACCEDE_COORDINATOR: await serve(t, (request) => request.destroy()) },
  });
  assert.match(stderr, /check ACCEDE_COORDINATOR/);
});

test("waiting hooks are bounded, and dropped if the coordinator does not know their XID", async () => {
  const dropped = warning(/hooks of transaction 7fffffffffffffff are dropped/);
  const overflow = transaction("test", () =>
    withXid("7fffffffffffffff", () => {
      for (let count = 0; count < 10_000; count++) void afterCommit(assert.fail);
      assert.throws(() => afterCommit(assert.fail), /10000 hooks/);
    }),
  );
  await assert.rejects(overflow, { code: "REQUESTED", detail: /10000 hooks/ });
  await dropped;
  await transaction("test", () => afterCommit(() => {}));
});
