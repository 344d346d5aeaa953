// Code without a context, before and after its process has had an XID, and the mark `job`.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { job, withoutXid } from "accede";

import { NAMES } from "./fresh-process.js";
import "./mysql.js";
import { awaitEmails, HAS_NO_XID, INSERT, newPool, rolledBack } from "./support.js";

const programs = fileURLToPath(new URL("fresh-process.js", import.meta.url));

for (const name of NAMES) {
  test(name, () => promisify(execFile)(process.execPath, [programs, name], { timeout: 60_000 }));
}

test("a job writes, and keeps the context that it is called in", async (t) => {
  const [pool, id] = [newPool(t), randomUUID()];
  const add = (name) => job(() => pool.query(INSERT, [`${id} ${name}`]));
  await add("alone");
  await rolledBack(() => add("joined"));
  await assert.rejects(withoutXid(() => add("refused")), HAS_NO_XID);
  await awaitEmails(id, [`${id} alone`]);
});
