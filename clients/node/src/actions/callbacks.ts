// Answers the coordinator's requests to confirm or cancel an action, or to run it as a saga step.

import { createHash } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";

import { CALLBACK_ID } from "../calls/headers.js";
import type { Calls, Json } from "../context/coordinator-calls.js";
import { withoutLock } from "../context/current.js";
import { messageOf, RefusedError, VerificationError, warn } from "../context/errors.js";
import { Outcome } from "../context/outcome.js";
import { parseXid, quoted } from "../context/xid.js";
import { isForgotten, parseObject } from "../coordinator/transport.js";
import { cancelAgain, warnOvertaken } from "./call.js";
import { type Definition, encode, type Invocation } from "./definition.js";
import type { Handler } from "./fence.js";
import type { Verifier } from "./verifier.js";

/** Tells the success of a confirm or a cancel from that of a catch-all route. */
const HANDLED = { "accede-handled": "true" };
const MAX_REMEMBERED = 10_000;
/** The coordinator ignores a long response, and with it the reason. */
const MAX_REASON_CHARACTERS = 2000;
const HANDLERS = new Map<unknown, Handler>([
  ["run", "run"],
  ["confirm", "confirm"],
  ["compensate", "cancel"],
]);

export interface Callback {
  readonly method: string | undefined;
  readonly headers: IncomingHttpHeaders;
  readonly readBody: () => Promise<Buffer>;
}

export interface Reply {
  readonly status: number;
  readonly headers: Record<string, string>;
  readonly body: string | undefined;
}

export interface Service {
  readonly actions: ReadonlyMap<string, Definition>;
  readonly verifier: Verifier;
  readonly calls: () => Calls;
}

/** A request gets this status, and no handler runs. */
export class Rejection extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

/** The digests of the requests that this process has verified, oldest first. */
const verified = new Set<string>();

/** Never rejects. */
export async function answer(service: Service, callback: Callback): Promise<Reply> {
  let what = "a callback";
  try {
    const { name, handler, ...invocation } = parse(await authenticate(service.verifier, callback));
    what = `${handler} of the action ${quoted(name)} in transaction ${invocation.xid}`;
    const action = find(service.actions, name, handler);
    if (handler !== "run") {
      await withoutLock(() => action.invoke(handler, invocation));
      return { status: 204, headers: HANDLED, body: undefined };
    }
    const body = await withoutLock(() => runStep(action, invocation, service.calls()));
    return { status: 200, headers: { "content-type": "application/json" }, body };
  } catch (error) {
    if (error instanceof Rejection) return plain(error.status, error.message);
    if (error instanceof RefusedError) return plain(410, error.message);
    const problem = `${what} failed: ${messageOf(error)}`;
    warn(problem);
    return plain(503, problem);
  }
}

async function authenticate(verifier: Verifier, callback: Callback): Promise<Json> {
  const { method, headers } = callback;
  if (method !== "POST") throw new Rejection(405, "only the coordinator calls this URL, with POST");
  const body = await callback.readBody();
  let id: string;
  try {
    id = verifier.verify({ headers, body });
  } catch (error) {
    throw error instanceof VerificationError ? new Rejection(401, error.message) : error;
  }
  const fields = parseObject(body.toString()) ?? {};
  const parts = [fields.xid, fields.branch, fields.direction];
  if (!CALLBACK_ID.test(id) || (!parts.includes(undefined) && parts.map(textOf).join("-") !== id)) {
    throw new Rejection(
      401,
      `the request ${id} is not the callback that its body describes; give messages their own URL`,
    );
  }
  const hash = createHash("sha256").update(`${id}.${String(headers["webhook-timestamp"])}.`);
  const digest = hash.update(body).digest("base64");
  if (verified.has(digest)) {
    throw new Rejection(401, `the request ${id} is a replay; the coordinator signs each attempt`);
  }
  verified.add(digest);
  if (verified.size > MAX_REMEMBERED) verified.delete(verified.values().next().value as string);
  return fields;
}

function textOf(field: unknown): string {
  return typeof field === "string" ? field : JSON.stringify(field);
}

function parse(fields: Json): Invocation & { name: string; handler: Handler } {
  const { xid, branch, step, direction, input = null, result, results = {} } = fields;
  const handler = HANDLERS.get(direction);
  try {
    if (typeof xid !== "string" || typeof step !== "string" || !Number.isInteger(branch)) {
      throw new Error("it is not JSON with xid, branch and step");
    }
    if (typeof results !== "object" || !results) throw new Error("results is not an object");
    if (!handler) throw new Error(`the direction ${quoted(direction)} is unknown`);
    const name = step.replace(/#.*/s, "");
    const ids = { xid: parseXid(xid), branch: branch as number };
    return { ...ids, name, handler, input, result, results: results as Json };
  } catch (error) {
    throw new Rejection(400, `the callback is malformed: ${messageOf(error)}`);
  }
}

function find(actions: Service["actions"], name: string, handler: Handler): Definition {
  const action = actions.get(name);
  if (action && (handler !== "confirm" || action.confirms)) return action;
  const known = [...actions.keys()].join(", ") || "none";
  throw new Rejection(
    404,
    `this process has no ${action ? "confirm for the " : ""}action ${quoted(name)}; deploy a ` +
      `version that defines it. Its actions are: ${known}`,
  );
}

/** Resolves to the result's JSON. A compensation does not wait for a step that is slow. */
async function runStep(action: Definition, invocation: Invocation, calls: Calls): Promise<string> {
  await checkMayRun(action, invocation.xid, calls);
  const cancelIfOvertaken = (result?: string): Promise<void> =>
    calls.state(invocation.xid).then(
      async ({ outcome }) => {
        if (outcome === Outcome.ROLLED_BACK) await cancelAgain(action, invocation, result);
      },
      (error: unknown) => {
        warnOvertaken(action, invocation, `its outcome is unknown: ${messageOf(error)}`);
      },
    );
  // The handler may change its input. Under Jest, structuredClone gives objects of another realm.
  const copy = JSON.parse(JSON.stringify(invocation)) as Invocation;
  let result: string;
  try {
    result = encode(action.name, "result", await action.invoke("run", copy));
  } catch (error) {
    if (!(error instanceof RefusedError)) await cancelIfOvertaken();
    throw error;
  }
  await cancelIfOvertaken(result);
  return result;
}

/** A request that was delayed must not run after its compensation. */
async function checkMayRun(action: Definition, xid: string, calls: Calls): Promise<void> {
  if (action.confirms) throw new Rejection(410, cannotBeStep(action.name));
  const state = await calls.state(xid).catch((error: unknown) => {
    if (isForgotten(error)) return undefined;
    throw new Error(`cannot ask whether it is still active: ${messageOf(error)}`);
  });
  if (state?.outcome !== Outcome.ACTIVE) {
    throw new Rejection(410, `transaction ${xid} has ended, so the step did not run`);
  }
}

export function cannotBeStep(name: string): string {
  return `the action "${name}" has a confirm, which a saga never calls; call it inside transaction`;
}

function plain(status: number, reason: string): Reply {
  const headers = { "content-type": "text/plain; charset=utf-8" };
  const body = reason.slice(0, MAX_REASON_CHARACTERS);
  return { status, headers: status === 405 ? { ...headers, allow: "POST" } : headers, body };
}
