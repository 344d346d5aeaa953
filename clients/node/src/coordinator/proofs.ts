// The proofs of XIDs: keyed hashes, which an outsider cannot guess as it can an XID.

import { createHmac, timingSafeEqual } from "node:crypto";

import type { Calls, Json, Patience } from "../context/coordinator-calls.js";
import { messageOf, warnOnce } from "../context/errors.js";

/** A process usually has one coordinator, but a test suite may start many. */
const MAX_KEYS = 8;
/** `withXid` waits for the key, although its work may make no call. */
const ONE_TRY = { forMs: 0, blocksMs: 2000 };

// In the global registry, so that a second copy of this package sees them too.
const KEYS = Symbol.for("accede.proofKeys");
const shared = globalThis as { [KEYS]?: Buffer[] };

/** Takes a response of the coordinator. */
export function learnKey({ proof_key: text }: Json): void {
  if (typeof text !== "string" || text === "") return;
  const key = Buffer.from(text, "base64");
  const others = (shared[KEYS] ?? []).filter((known) => !known.equals(key));
  shared[KEYS] = [key, ...others].slice(0, MAX_KEYS);
}

/** Returns a proof for each coordinator whose key this process has. */
export function proofsOf(xid: string): string[] {
  const prove = (key: Buffer): string => createHmac("sha256", key).update(xid).digest("hex");
  return (shared[KEYS] ?? []).map((key) => prove(key).slice(0, 32));
}

export function isProved(xid: string, given: string[]): boolean {
  const candidates = given.filter((value) => /^[0-9a-f]{32}$/.test(value));
  return proofsOf(xid).some((own) =>
    candidates.some((other) => timingSafeEqual(Buffer.from(own), Buffer.from(other))),
  );
}

/** Resolves to whether a request may join. An empty `request` only asks for the key. */
export function askAboutProof(calls: Calls, request: Json, patience: Patience): Promise<boolean> {
  const read = (response: Json): boolean => {
    if (typeof response.accepted !== "boolean") throw new Error("the response has no verdict");
    learnKey(response);
    return response.accepted;
  };
  return calls.call("Calls/CheckProof", request, read, patience);
}

/** A process lacks a key only while all its XIDs have come from `withXid`. */
export function hasKey(): boolean {
  return shared[KEYS] !== undefined;
}

export async function fetchKey(calls: () => Calls): Promise<void> {
  try {
    await askAboutProof(calls(), {}, ONE_TRY);
  } catch (error) {
    const problem = `calls inside withXid have no proof, and may be refused: ${messageOf(error)}`;
    warnOnce("no key for proofs", problem);
  }
}
