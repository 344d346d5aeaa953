import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { test } from "node:test";

import { connectionString, direct, eventually } from "./support.js";

const starter = `${process.env.ACCEDE_TEST_WORK}/starter`;

async function freeAddress() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return `127.0.0.1:${port}`;
}

test("the starter project books a room, and undoes a booking that is not paid", async (t) => {
  const [wallet, booking] = [await freeAddress(), await freeAddress()];
  for (const name of ["wallet", "booking"]) {
    await direct.query(`SET LOCAL ROLE app; ${readFileSync(`${starter}/${name}.sql`, "utf8")}`);
    const database = process.env.ACCEDE_TEST_DIRECT_URL;
    execFileSync(process.env.ACCEDE_TEST_DAEMON, ["schema", "capture", database]);
    const file = `${starter}/${name}.js`;
    const source = readFileSync(file, "utf8");
    writeFileSync(
      file,
      source.replace("127.0.0.1:8081", wallet).replace("127.0.0.1:8082", booking),
    );
    const env = { ...process.env, DATABASE_URL: connectionString };
    const service = spawn(process.execPath, [file], { env, stdio: ["ignore", "pipe", "inherit"] });
    t.after(() => service.kill());
    assert.match(String(await once(service.stdout, "data")), /serves http/);
  }
  const ask = async (url, body) => {
    const post = { method: "POST", headers: { "content-type": "application/json" } };
    const response = await fetch(`http://${url}`, body && { ...post, body: JSON.stringify(body) });
    return `${response.status} ${await response.text()}`;
  };
  const book = (room, euros) => ask(`${booking}/book`, { guest: "ann", room, euros });

  assert.equal(await book("sea", 30), "200 ann has the sea room\n");
  assert.equal(await book("tower", 500), "409 nothing is booked: ann does not have 500 euros\n");
  assert.match(await book("cellar", -5), /^409 nothing is booked/);
  assert.match(await ask(`${wallet}/pay`, { owner: "ann", euros: 1 }), /^400 /);
  assert.equal(await ask(`${wallet}/accounts/ann`), "200 ann has 70 euros\n");
  await eventually(async () => assert.equal(await ask(`${booking}/rooms`), "200 sea: ann\n"));
});
