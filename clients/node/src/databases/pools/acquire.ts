// A task's wait for a connection, first at the pool gate and then in the pool. It is pending work.
// Late work waits for its transaction's decision instead of at the gate.

import { AsyncLocalStorage } from "node:async_hooks";

import {
  bound,
  currentContext,
  currentScope,
  currentWork,
  runIn,
  tracked,
} from "../../context/current.js";
import { decisionWait } from "../../context/decision-wait.js";
import { warnOnce } from "../../context/errors.js";
import { CONNECTION_WAIT } from "../../context/pending-work.js";
import { variable } from "../../coordinator/settings.js";
import { addressOf, noteAddress, noteOutage } from "../outages.js";
import { type Permit, PoolGate } from "./gate.js";

/** A smaller pool has no connection to keep in reserve. */
const SMALLEST_GATED = 3;

export type ConnectionHook = (connection: never) => void;
export type Gate = Pick<PoolGate, "enter"> | undefined;
type Callback = (error: unknown, connection?: object, ...more: unknown[]) => void;

const gates = new WeakMap<object, Gate>();
/** The permit of each connection that is checked out. */
const loans = new WeakMap<object, Permit>();
/** The permit that {@link passEarly} has taken for the task's next checkout. */
const early = new AsyncLocalStorage<Permit[]>();

export function gateOf(pool: object | undefined, kind: string, maxSize: unknown): Gate {
  if (!pool) return undefined;
  const size = Number(maxSize);
  if (!gates.has(pool) && Number.isInteger(size) && size >= SMALLEST_GATED) {
    gates.set(pool, gatesAreOn() ? new PoolGate(kind, size) : undefined);
  }
  return gates.get(pool);
}

function gatesAreOn(): boolean {
  const value = variable("ACCEDE_POOL_GATE") ?? "on";
  if (value !== "on" && value !== "off")
    warnOnce("pool gate", `ACCEDE_POOL_GATE is "${value}", so the gate stays on; use on or off`);
  return value !== "off";
}

/** Call this when a connection is released or discarded. */
export function noteReturn(connection: unknown): void {
  loans.get(connection as object)?.();
}

function enter(gate: Gate, signal?: AbortSignal): ReturnType<PoolGate["enter"]> | undefined {
  const scope = currentScope();
  if (scope?.isLate) return decisionWait(signal)?.then(() => undefined);
  if (!gate || !scope || scope.isFinished || scope.hasEnded) return undefined;
  return early.getStore()?.pop() ?? gate.enter(scope, signal);
}

/** Runs a checkout after the gate, in the same tick if possible. A failure returns the permit. */
export async function throughGate<T>(
  gate: Gate,
  checkOut: (permit: Permit) => T,
  signal?: AbortSignal,
): Promise<Awaited<T>> {
  const entry = enter(gate, signal);
  const permit = typeof entry === "object" ? await entry : entry;
  try {
    return await checkOut(permit ?? (() => undefined));
  } catch (error) {
    permit?.();
    throw error;
  }
}

/** For work that limits the time of its one checkout, which the gate must not use up. */
export function passEarly(gate: Gate, work: () => unknown): Promise<unknown> {
  return throughGate(gate, async (permit) => {
    const unused = [permit];
    const result = await early.run(unused, work);
    unused.pop()?.();
    return result;
  });
}

/**
 * For a pool that returns a promise. Resolves to the result of `acquire`, hooked. `pool` is unset
 * for replicas, whose outage loses no write.
 */
export function acquireHooked(
  pool: object | undefined,
  gate: Gate,
  acquire: () => unknown,
  hook?: ConnectionHook,
): unknown {
  const checkOut = async (permit: Permit): Promise<object> => {
    let connection: object;
    try {
      // Outside any context, because the pool may open and prepare a connection for another task.
      connection = (await runIn(undefined, acquire)) as object;
    } catch (error) {
      if (pool) noteOutage(pool, error);
      throw error;
    }
    if (pool) noteAddress(pool, addressOf(connection));
    loans.set(connection, permit);
    hook?.(connection as never);
    return connection;
  };
  return tracked(CONNECTION_WAIT, () => throughGate(gate, checkOut));
}

/** For a pool that calls back, which it does in the context of the task that frees a connection. */
export function acquireByCallback(
  pool: object,
  gate: Gate,
  acquire: (callback: Callback) => unknown,
  callback: unknown,
  hook?: ConnectionHook,
): void {
  const end = currentWork()?.start(CONNECTION_WAIT);
  const respond: Callback = bound(currentContext(), (error, ...result) => {
    if (error) noteOutage(pool, error);
    else noteAddress(pool, addressOf(result[0]));
    end?.(error);
    (callback as Callback)(error, ...result);
  });
  const checkOut = (permit: Permit | undefined): void => {
    const lend: Callback = (error, connection, ...more) => {
      if (connection && permit) loans.set(connection, permit);
      if (connection) hook?.(connection as never);
      else permit?.();
      respond(error, connection, ...more);
    };
    try {
      // A socket's events keep the context in which it was opened, for as long as it lives.
      runIn(undefined, () => acquire(lend));
    } catch (error) {
      permit?.();
      throw error;
    }
  };
  const entry = enter(gate);
  if (typeof entry !== "object") checkOut(entry);
  else {
    entry.then(checkOut).catch((error: unknown) => {
      // Callers of pg may call their third argument, `done`, even after an error.
      respond(error, undefined, () => undefined);
    });
  }
}
