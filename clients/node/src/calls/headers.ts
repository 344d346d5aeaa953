import { createHash } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";

import { messageOf } from "../context/errors.js";
import type { Scope } from "../context/scope.js";
import { parseXid, quoted } from "../context/xid.js";
import { newScope } from "../coordinator/new-scope.js";
import { proofsOf } from "../coordinator/proofs.js";

export const XID_HEADER = "x-accede-xid";
/** Shows that the sender of an XID has not just guessed it. */
export const PROOF_HEADER = "x-accede-proof";
/** Confirms in a response that its request has joined this XID. */
export const JOINED_HEADER = "x-accede-joined";
/** The id that all attempts of one call share. A response echoes it. */
export const CALL_HEADER = "x-accede-call";
/** Says in a response, with 1 or 0, whether its request has added writes to the transaction. */
export const WRITTEN_HEADER = "x-accede-written";
/** Marks an error response that no caller may allow, because the transaction must roll back. */
export const ROLLBACK_ONLY_HEADER = "x-accede-rollback-only";
/** Marks a response after a conflict, so that the caller's `retries` applies if it rolls back. */
export const RETRYABLE_HEADER = "x-accede-retryable";
/** Has the value `none` if the caller may have lost its XID, so `localByDefault` does not apply. */
export const CONTEXT_HEADER = "x-accede-context";
export const SEATA_HEADER = "tx_xid";
/** The time left before the transaction times out. */
const DEADLINE_HEADER = "x-accede-deadline-ms";
const MAX_DEADLINE_MS = 2 ** 32 - 1;
const SAFE_METHODS = new Set(["GET", "HEAD", "OPTIONS", "TRACE"]);

/** The `webhook-id` of a request to run, confirm or cancel an action. */
export const CALLBACK_ID: RegExp = /^[0-9a-f]{16}-[0-9]{1,9}-[a-z]+$/;
export const TRANSACTION_HEADERS: readonly string[] = [
  XID_HEADER,
  SEATA_HEADER,
  PROOF_HEADER,
  DEADLINE_HEADER,
  CALL_HEADER,
];

/** A longer response is released before its end, as an event stream is. */
export const MAX_BUFFERED_BYTES: number = 1024 * 1024;

/** Returns a header of a response, or else `null` or `undefined`. */
export type HeaderReader = (name: string) => unknown;

interface ActionPaths {
  readonly bases: Set<string>;
  readonly names: Set<string>;
}

/** Whether a request with this method promises not to write. */
export function isSafeMethod(method = "GET"): boolean {
  return SAFE_METHODS.has(method.toUpperCase());
}

/** Whether a client follows this status with a GET, and so gives up the request's own work. */
export function redirectsToGet(status: number): boolean {
  return status >= 301 && status <= 303;
}

export function isEventStream(contentType: unknown): boolean {
  return /^\s*text\/event-stream/i.test(String(contentType));
}

/** Whether a request claims to be the callback of an action. Only its handler can tell. */
export function isCallback(headers: IncomingHttpHeaders): boolean {
  return "webhook-signature" in headers && CALLBACK_ID.test(String(headers["webhook-id"]));
}

// In the global registry, so that a second copy of this package sees it too.
const ACTION_PATHS = Symbol.for("accede.actionPaths");
const shared = globalThis as { [ACTION_PATHS]?: ActionPaths };
/** The paths of the URLs of this process's `Actions`, and the names of their actions. */
export const actionPaths: ActionPaths = (shared[ACTION_PATHS] ??= {
  bases: new Set(),
  names: new Set(),
});

/** Also by the name, because a gateway may have changed the beginning of the path. */
export function isActionPath(url: string): boolean {
  const { bases, names } = actionPaths;
  const isBelow = (base: string): boolean => base !== "/" && url.startsWith(`${base}/`);
  return names.has(url.slice(url.lastIndexOf("/") + 1)) || [...bases].some(isBelow);
}

export function writeHeaders({ xid, deadline }: Scope): Record<string, string> {
  const headers: Record<string, string> = { [XID_HEADER]: xid };
  const proofs = proofsOf(xid);
  if (proofs.length > 0) headers[PROOF_HEADER] = proofs.join(",");
  if (deadline !== undefined)
    headers[DEADLINE_HEADER] = String(Math.max(0, Math.floor(deadline - performance.now())));
  return headers;
}

/** Throws if the request names an invalid XID, or several. */
export function readXid(headers: IncomingHttpHeaders): string | undefined {
  const named = [XID_HEADER, SEATA_HEADER].flatMap((name) => read(headers, name, parseXid));
  return only("transactions", named);
}

/** Returns the transaction that a request names. Throws if its headers are invalid. */
export function readHeaders(headers: IncomingHttpHeaders): Scope | undefined {
  const xid = readXid(headers);
  if (xid === undefined) return undefined;
  const left = read(headers, DEADLINE_HEADER, parseMilliseconds);
  const deadline = left.length === 0 ? undefined : performance.now() + Math.min(...left);
  const callId = only("calls", read(headers, CALL_HEADER, parseCallId));
  return newScope(xid, "request", deadline, callId);
}

/**
 * The id that the application sees in place of its caller's. A request that it passes on is then a
 * call of its own, whose repeats still share an id.
 */
export function onwardCallId(callId: string): string {
  return createHash("sha256").update(callId).digest("hex").slice(0, 16);
}

/** The values of a header that may be repeated, which Node and gateways join with commas. */
export function valuesOf(header: unknown): string[] {
  const lines = [header ?? []].flat().map(String);
  return lines.flatMap((line) => line.split(",")).map((value) => value.trim());
}

function read<T>(headers: IncomingHttpHeaders, name: string, parse: (text: string) => T): T[] {
  try {
    return valuesOf(headers[name]).map((value) => parse(value));
  } catch (cause) {
    throw new Error(`header ${name}: ${messageOf(cause)}; correct or omit the header`, { cause });
  }
}

function only(what: string, values: string[]): string | undefined {
  const [first = "", other] = new Set(values);
  if (other === undefined) return values[0];
  throw new Error(
    `the request names two ${what}, ${first} and ${other}: ` +
      "a proxy or client added a header that was already set",
  );
}

function parseCallId(text: string): string {
  if (/^[!-~]{1,64}$/.test(text)) return text;
  throw new Error(`${quoted(text)} is not 1 to 64 visible ASCII characters`);
}

function parseMilliseconds(text: string): number {
  if (/^[0-9]+$/.test(text) && Number(text) <= MAX_DEADLINE_MS) return Number(text);
  throw new Error(`${quoted(text)} is not a number of milliseconds that fits in 32 bits`);
}
