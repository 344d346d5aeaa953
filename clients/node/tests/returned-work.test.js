// A transaction's function returns something lazy.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { PassThrough, Readable, Transform, Writable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { currentXid, local, transaction } from "accede";

import { emails, gate, INSERT, newPool, warning } from "./support.js";

/** The members by which RxJS recognizes an Observable. */
const observable = { subscribe: assert.fail, "@@observable": assert.fail };

async function* results(work) {
  yield await work();
}

test("an Observable or a generator rolls back, and the error names the remedy", async (t) => {
  const [pool, id] = [newPool(t), randomUUID()];
  const returning = (result) =>
    transaction("test", () => pool.query(INSERT, [id]).then(() => result));
  await assert.rejects(returning(observable), { name: "TypeError", message: /lastValueFrom/ });
  await assert.rejects(transaction("test", results), /returned a generator.* iterate/);
  await assert.rejects(returning(results()), /returned a generator/);
  const inner = () => transaction("inner", () => observable).catch(() => {});
  await assert.rejects(transaction("test", inner), { detail: /lastValueFrom/ });
  assert.deepEqual(await emails(id), []);
});

/** Each makes a stream of some work. */
const STREAMS = {
  "a stream": (work) => Readable.from(results(work)),
  "the end of a pipe": (work) => {
    const transform = (_, __, done) => work().then(() => done(), done);
    return Readable.from(results(() => sleep(50, "tea"))).pipe(new Transform({ transform }));
  },
};

for (const [name, create] of Object.entries(STREAMS)) {
  test(`${name} can read after the commit, but not write`, async (t) => {
    const [pool, id] = [newPool(t), randomUUID()];
    const consuming = gate();
    let seen;
    const result = await transaction("test", async () => {
      await pool.query(INSERT, [id]);
      return create(async () => {
        await consuming;
        seen = await emails(id, pool);
        await pool.query(INSERT, [`${id} later`]);
      });
    });
    const warned = warning(/returned it as a stream/);
    consuming.open();
    await assert.rejects(
      local(() => result.toArray()),
      { code: "0A000" },
    );
    await warned;
    assert.deepEqual([seen, await emails(id)], [[id], [id]]);
  });
}

test("the consumer of a returned stream can write", async (t) => {
  const [pool, id] = [newPool(t), randomUUID()];
  const source = await transaction("test", () => Readable.from(results(() => id)));
  const write = (email, _, done) => pool.query(INSERT, [email], done);
  await local(() => pipeline(source, new Writable({ objectMode: true, write })));
  assert.deepEqual(await emails(id), [id]);
});

test("the listeners and callbacks of a returned stream are not confined", async () => {
  const xids = [];
  const note = () => xids.push(currentXid());
  const later = (_, __, done) => setTimeout(done, 1);
  const transform = (...args) => later(...args, note());
  for (const stream of [new Writable({ write: later }), new Transform({ transform })]) {
    await transaction("test", () => stream);
    await once(stream.on("finish", note).end("tea", note), "finish");
  }
  const failing = await transaction("test", () => new Readable({ read: assert.fail }));
  await once(failing.on("error", note).destroy(new Error("sold out")), "error");
  assert.deepEqual(xids, Array(6).fill(undefined));
});

test("a lazy result leaves late work alone", async (t) => {
  const [pool, id] = [newPool(t), randomUUID()];
  const streams = [Readable.from(["tea"]), new PassThrough(), new ReadableStream()];
  for (const lazy of [...streams, "tea".matchAll(/a/g), () => {}]) {
    const ended = gate();
    let late;
    await transaction("test", () => {
      late = ended.then(() => pool.query(INSERT, [id + randomUUID()]));
      return lazy;
    });
    ended.open();
    await late;
  }
  assert.equal((await emails(id)).length, 5);
});
