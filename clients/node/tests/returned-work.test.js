// A transaction's function returns something lazy.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { createReadStream } from "node:fs";
import { ServerResponse } from "node:http";
import { Readable, Writable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";

import { local, transaction } from "accede";

import { emails, gate, INSERT, newPool, turnLevelOn, warning } from "./support.js";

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
  turnLevelOn(t);
  await assert.rejects(returning(results()), /returned a generator/);
  const inner = () => transaction("inner", () => observable).catch(() => {});
  await assert.rejects(transaction("test", inner), { detail: /lastValueFrom/ });
  assert.deepEqual(await emails(id), []);
});

/** Each makes a lazy result of some work, and consumes that. */
const LAZY = {
  "a generator": [results, (result) => result.next()],
  "a stream": [(work) => Readable.from(results(work)), (result) => result.toArray()],
  "a web stream": [
    (work) => ReadableStream.from(results(work)),
    (result) => result.getReader().read(),
  ],
  "an iterable": [
    (work) => ({ [Symbol.asyncIterator]: () => results(work) }),
    (result) => Readable.from(result).toArray(),
  ],
  "a bound function": [(work) => AsyncResource.bind(work), (result) => result()],
};

for (const [name, [create, consume]] of Object.entries(LAZY)) {
  test(`${name} can read after the commit, but not write`, async (t) => {
    const [pool, id] = [newPool(t), randomUUID()];
    let seen;
    const result = await transaction("test", async () => {
      await pool.query(INSERT, [id]);
      return create(async () => {
        seen = await emails(id, pool);
        await pool.query(INSERT, [`${id} later`]);
      });
    });
    const warned = warning(/returned a lazy result/);
    await assert.rejects(
      local(() => consume(result)),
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

test("a result that only holds data leaves late work alone", async (t) => {
  turnLevelOn(t);
  const [pool, id] = [newPool(t), randomUUID()];
  const response = new ServerResponse({});
  for (const data of [createReadStream(import.meta.filename), ["tea"].values(), response]) {
    const ended = gate();
    let late;
    const result = await transaction("test", () => {
      late = ended.then(() => pool.query(INSERT, [id + randomUUID()]));
      return data;
    });
    ended.open();
    await late;
    if (data !== response) assert.notDeepEqual(await Readable.from(result).toArray(), []);
  }
  assert.equal((await emails(id)).length, 3);
});
