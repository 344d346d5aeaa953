// Calls an action inside a global transaction: registers it, runs it, and reports its end.

import { forbidRetry } from "../context/attempts.js";
import type { Calls } from "../context/coordinator-calls.js";
import { currentWork, inheritedScope } from "../context/current.js";
import { ActionError, messageOf, warn } from "../context/errors.js";
import type { Scope } from "../context/scope.js";
import { toDecimal } from "../context/xid.js";
import { newRequestId } from "../coordinator/client.js";
import { toBase64 } from "../coordinator/json.js";
import { isForgotten } from "../coordinator/transport.js";
import { type Definition, encode, type Invocation } from "./definition.js";

/** Where the coordinator confirms or cancels the action. */
export interface Target {
  readonly url: string;
  readonly signature: string;
  /** For a transaction that was begun elsewhere. */
  readonly calls: () => Calls;
}

/** A call that the coordinator has stored. */
interface Branch {
  readonly action: Definition;
  readonly calls: Calls;
  readonly xid: string;
  readonly number: number;
  readonly input: string;
  /** From then on, the coordinator may cancel without waiting for `run`. */
  readonly lateAt: number;
  /** Whether this service began the transaction, and so decides it. */
  readonly isOwner: boolean;
}

export async function callAction(
  action: Definition,
  target: Target,
  [input, ...more]: readonly unknown[],
): Promise<unknown> {
  const what = `the action "${action.name}"`;
  const scope = inheritedScope();
  if (!scope) {
    throw new ActionError(
      `${what} needs a global transaction, and this task is not in one; call it inside ` +
        "transaction, and not inside local or a handler",
    );
  }
  return scope.require(what, async () => {
    checkOpen(scope, what);
    // `inputs.map(action)` adds an index and the array.
    if (more.length > 0 && !(typeof more[0] === "number" && Array.isArray(more[1]))) {
      throw new TypeError(`${what} takes one input; pass several values as one object`);
    }
    checkNotEnclosed(scope, what);
    forbidRetry(what);
    scope.noteWrite();
    const branch = await add(action, target, scope, encode(action.name, "input", input));
    let value: unknown;
    let result: string;
    try {
      checkOpen(scope, what);
      const invocation = { xid: scope.xid, branch: branch.number };
      value = await action.invoke("run", { ...invocation, input: JSON.parse(branch.input) });
      result = encode(action.name, "result", value);
    } catch (error) {
      await end(branch, undefined).catch((failure: unknown) => {
        warn(messageOf(failure));
      });
      throw error;
    }
    if (!(await end(branch, result))) return value;
    throw new ActionError(
      `${what} is canceled, because transaction ${scope.xid} rolled back while it ran; ` +
        `\`accede tx why ${scope.xid}\` shows the reason`,
    );
  });
}

export function checkOpen(scope: Scope, what: string): void {
  if (!scope.isFinished) return;
  throw new ActionError(
    `${what} did not run, because this task has outlived its part of the global transaction ` +
      `${scope.xid}; await it there`,
  );
}

/** `scope` is absent for a saga that is about to begin its own transaction. */
export function checkNotEnclosed(scope: Scope | undefined, what: string): void {
  const beganAt = scope?.beganAt ?? performance.now();
  const works = [currentWork(), scope?.enclosingWork];
  if (!works.some((work) => work?.hasTransactionBefore(beganAt))) return;
  throw new ActionError(
    `${what} is called while a local transaction is open that began before the global one, and ` +
      "could fail after that has committed; begin the local transaction inside the global one",
  );
}

async function add(
  action: Definition,
  { url, signature, calls: otherwise }: Target,
  scope: Scope,
  input: string,
): Promise<Branch> {
  const { xid } = scope;
  const lateAt = performance.now() + action.timeoutMs;
  const request = {
    xid: toDecimal(xid),
    request: newRequestId(),
    name: action.name,
    url,
    input: toBase64(input),
    confirms: action.confirms,
    timeout_ms: Math.ceil(action.timeoutMs),
    signature,
  };
  try {
    const calls = scope.calls ?? otherwise();
    const number = await calls.call("Actions/Add", request, ({ branch }) => {
      if (typeof branch !== "number") throw new Error("the response has no branch");
      return branch;
    });
    return { action, calls, xid, number, input, lateAt, isOwner: scope.calls !== undefined };
  } catch (cause) {
    const message = `the action "${action.name}" did not run in transaction ${xid}`;
    throw new ActionError(`${message}: ${messageOf(cause)}`, { cause });
  }
}

/** Reports a result, or a failure without one. Resolves to whether the transaction rolled back. */
async function end(branch: Branch, result: string | undefined): Promise<boolean> {
  const { action, calls, xid } = branch;
  const outcome = result === undefined ? { failed: true } : { result: toBase64(result) };
  const request = { xid: toDecimal(xid), branch: branch.number, ...outcome };
  const invocation = { xid, branch: branch.number, input: JSON.parse(branch.input) as unknown };
  try {
    const response = await calls.call("Actions/End", request, (body) => {
      if (typeof body.rolled_back !== "boolean") throw new Error("the response has no verdict");
      return body;
    });
    if (response.cancel_again === true) await cancelAgain(action, invocation, result);
    return response.rolled_back === true;
  } catch (cause) {
    if (performance.now() >= branch.lateAt) {
      // If only the response was lost, a caller in another service may still commit a success.
      const cannotCommit = result === undefined || branch.isOwner || isForgotten(cause);
      if (cannotCommit) await cancelAgain(action, invocation, result);
      else warnOvertaken(action, invocation, "the coordinator cannot be asked");
    }
    const message = `cannot report the end of the action "${action.name}" in transaction ${xid}`;
    throw new ActionError(`${message}: ${messageOf(cause)}`, { cause });
  }
}

/** For a `run` that the coordinator's cancel may have overtaken. `result` is its JSON. */
export async function cancelAgain(
  action: Definition,
  invocation: Invocation,
  result: string | undefined,
): Promise<void> {
  try {
    await action.invoke("cancel", {
      ...invocation,
      result: result === undefined ? undefined : JSON.parse(result),
    });
  } catch (error) {
    warnOvertaken(action, invocation, `a second cancel failed: ${messageOf(error)}`);
  }
}

export function warnOvertaken(action: Definition, { xid, branch }: Invocation, why: string): void {
  warn(
    `the action "${action.name}" of transaction ${xid} may have been overtaken by its cancel, ` +
      `and ${why}; check the effect with the key ${xid}-${String(branch)}`,
  );
}
