import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";

import { Coordinator, local, transaction } from "accede";

import { barrier, gate, relay } from "./support.js";

const RIVALS = 3;

/**
 * For a library with a pool of three. One order holds a row, and needs more connections after three
 * others have asked for that row. Without the pool gate, it gets none until their waits fail.
 */
export async function checkRush(t, { run, begin }, table) {
  const id = -Math.ceil(Math.random() * 1e9);
  const take = (tx) => run(`UPDATE ${table} SET email = '${randomUUID()}' WHERE id = ${id}`, tx);
  await local(() => run(`INSERT INTO ${table} (id, email) VALUES (${id}, '${randomUUID()}')`));
  const [taken, asked] = [gate(), barrier(RIVALS + 1)];
  const holder = transaction("holder", async () => {
    await take();
    taken.open();
    await asked();
    await run("SELECT 1");
    await begin((tx) => run("SELECT 1", tx));
  });
  const rival = () => taken.then(() => Promise.all([begin(take), asked()]));
  await Promise.all([holder, ...Array.from({ length: RIVALS }, () => transaction("rival", rival))]);

  // A holder can also be lucky. This shows that the gate knows the size, and sees each return.
  const read = (tx) => run("SELECT 1", tx);
  const { coordinator, reported, leave } = await occupyGate(t, async () => {
    for (const use of [read, () => begin(read)]) await use().then(() => use());
    await read();
  });
  const waiter = coordinator.transaction("waiter", () => read());
  const hasWaited = await Promise.race([reported.then(() => true), waiter.then(() => false)]);
  await Promise.all([leave(), waiter]);
  assert.ok(hasWaited);
}

/**
 * Runs `use` in a transaction, which keeps the only place at the gate of a pool of three until
 * `leave`. The returned coordinator always answers "contended", so no clock lets a waiter pass.
 */
export async function occupyGate(t, use) {
  const reported = gate();
  const addresses = await relay(t, (method, response) => {
    if (method !== "Report") return false;
    reported.open();
    return response.end('{"contended": true}');
  });
  const coordinator = new Coordinator({ addresses });
  const [used, left] = [gate(), gate()];
  const occupant = coordinator.transaction("occupant", async () => {
    used.open(await use());
    return left.then(() => used);
  });
  await Promise.race([used, occupant]);
  return { coordinator, reported, leave: () => (left.open(), occupant) };
}
