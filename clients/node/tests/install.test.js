import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, mkdirSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";

import * as imported from "accede";

import { XID } from "./support.js";

const work = process.env.ACCEDE_TEST_WORK;
const require = createRequire(import.meta.url);

test("import and require give the same functions and classes", () => {
  const required = Object.entries(require("accede"));
  assert.ok(required.length > 0);
  for (const [name, value] of required) assert.equal(imported[name], value, name);
});

test("a second copy of the package shares the XID", async () => {
  cpSync(`${work}/tests/node_modules/accede`, `${work}/tests/node_modules/copy`, {
    recursive: true,
  });
  const copy = require("copy");
  assert.notEqual(copy.currentXid, imported.currentXid);
  assert.equal(await imported.withXid(XID, copy.currentXid), XID);
});

const skip = process.env.ACCEDE_TEST_SLOW !== "1" && "set ACCEDE_TEST_SLOW=1";

test("the package installs from a git clone", { skip }, async () => {
  const [repository, project] = [`${work}/clone/repository`, `${work}/clone/project`];
  const run = (cwd, ...[command, ...args]) => execFileSync(command, args, { cwd, stdio: "pipe" });
  rmSync(`${work}/clone`, { recursive: true, force: true });
  const filter = (path) => !path.endsWith("/dist");
  cpSync(`${work}/source`, `${repository}/clients/node`, { recursive: true, filter });
  run(repository, "git", "init");
  run(repository, "git", "add", ".");
  run(repository, "git", "-c", "user.name=test", "-c", "user.email=", "commit", "--message=test");

  mkdirSync(project);
  writeFileSync(`${project}/package.json`, "{}");
  run(project, "git", "clone", "--depth=1", `file://${repository}`, "accede-source");
  run(project, "npm", "install", "./accede-source/clients/node");

  const installed = createRequire(`${project}/package.json`)("accede");
  assert.equal(await installed.withXid(XID, installed.currentXid), XID);
});
