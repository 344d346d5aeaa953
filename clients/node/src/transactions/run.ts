import { setTimeout as sleep } from "node:timers/promises";

import { forbidRetry } from "../context/attempts.js";
import type { Calls } from "../context/coordinator-calls.js";
import {
  awaitIn,
  type Context,
  currentContext,
  currentScope,
  currentWork,
  isOrdinary,
} from "../context/current.js";
import { messageOf, OutcomeUnknownError, RolledBackError, warn } from "../context/errors.js";
import { chainOf, failedInEnclosing, isConflict } from "../context/failures.js";
import { Outcome, UNDO_WAIT_MS } from "../context/outcome.js";
import type { Scope } from "../context/scope.js";
import { parseXid } from "../context/xid.js";
import {
  checkDuration,
  checkName,
  checkOptions,
  DEFAULT_TIMEOUT_MS,
  defaultCalls,
  rolledBackError,
} from "../coordinator/client.js";
import { newScope } from "../coordinator/new-scope.js";
import { fetchKey, hasKey } from "../coordinator/proofs.js";
import type { OpenWork } from "../databases/open-work.js";
import { checkOlderWork, checkResponse, olderWorkOf } from "./commit-checks.js";
import { Key, type KeyOptions } from "./key.js";
import { admitLateBegin } from "./late-begin.js";
import { runHooks, runHooksLater } from "./outcome-hooks.js";
import { forbidEnclosingRetries } from "./retry.js";
import { confineReturnedStream, refuseReturnedWork } from "./returned-work.js";

const FIRST_PAUSE_MS = 20;
const LONGEST_PAUSE_MS = 1000;
const OPTIONS = ["timeoutMs", "undoWaitMs", "retries", "signal", "key", "request", "database"];

export interface TransactionOptions extends KeyOptions {
  /** How long the transaction may stay undecided before it is rolled back. Defaults to 60 s. */
  timeoutMs?: number;
  /** How long a rollback waits for its rows to be restored. Defaults to 5 s; 0 does not wait. */
  undoWaitMs?: number;
  /**
   * How many times the work may run again, in a new transaction, after a conflict in this or a
   * called service. Defaults to 0. It has no effect inside another transaction, while a
   * local transaction is still open, or unless the undo ends within `undoWaitMs`.
   */
  retries?: number;
  /** Rolls back at once, unless the work has already finished. */
  signal?: AbortSignal;
}

/** What decides how a transaction ends, besides its work. */
interface Terms {
  readonly undoWaitMs: number;
  readonly signal?: AbortSignal;
  readonly key?: Key;
  /** The local transactions that enclosed its start. */
  readonly older: readonly OpenWork[];
}

export async function runTransaction<T>(
  calls: Calls,
  name: string,
  work: (xid: string) => T,
  options: TransactionOptions = {},
): Promise<Awaited<T>> {
  const { timeoutMs = DEFAULT_TIMEOUT_MS, undoWaitMs = UNDO_WAIT_MS, retries = 0 } = options;
  const { signal } = options;
  if (typeof work !== "function") {
    throw new TypeError("the work must be a function: transaction(name, async () => …, options)");
  }
  checkName(name);
  // Other unknown options have always been ignored, but a lost key would charge twice.
  const keyLike = Object.keys(options).filter((option) => /key|idempot/i.test(option));
  checkOptions("a transaction", keyLike, OPTIONS);
  checkDuration("timeoutMs", timeoutMs);
  checkDuration("undoWaitMs", undoWaitMs, 0);
  if (!Number.isInteger(retries) || retries < 0) {
    throw new RangeError(`retries is ${String(retries)}; use an integer from 0`);
  }
  const key = options.key == null ? undefined : new Key(name, options);
  signal?.throwIfAborted();
  const checked = async (xid: string): Promise<Awaited<T>> => {
    const result = await work(xid);
    refuseReturnedWork(name, result);
    return result;
  };
  const body = (xid: string): Promise<Awaited<T>> =>
    key ? key.recallOr(() => checked(xid), signal) : checked(xid);
  const run = (scope: Scope, context: Context = scope): Promise<Awaited<T>> =>
    unlessAborted(signal, () => awaitIn(context, () => body(scope.xid)));

  const [outer, context] = [currentScope(), currentContext()];
  const older = olderWorkOf(context);
  if (outer?.isLate) await admitLateBegin(`transaction "${name}"`, signal);
  else if (outer) return await runJoined(outer, name, () => run(outer, context), key);

  for (let retried = 0; ; retried++) {
    const startedAt = performance.now();
    const scope = newScope(await calls.begin(name, timeoutMs), "transaction", startedAt + timeoutMs);
    scope.enclosingWork = currentWork();
    const first = await key?.claim(calls, scope.xid);
    if (first) return first.result as Awaited<T>;
    if (isOrdinary(context)) {
      context.transactions++;
      scope.onEnd(() => context.transactions--);
    }
    try {
      return await runAndDecide(calls, scope, run, { undoWaitMs, signal, key, older });
    } catch (error) {
      if (retried === retries || !mayRepeat(scope, error, startedAt)) throw error;
      const longest = Math.min(FIRST_PAUSE_MS * 2 ** retried, LONGEST_PAUSE_MS);
      await unlessAborted(signal, () => sleep(Math.random() * longest));
    }
  }
}

async function runAndDecide<T>(
  calls: Calls,
  scope: Scope,
  run: (scope: Scope) => Promise<T>,
  terms: Terms,
): Promise<T> {
  const { undoWaitMs, signal, key } = terms;
  scope.hooks = [];
  scope.calls = calls;
  try {
    const result = await runToEnd(scope, run, terms).catch(async (error: unknown) => {
      scope.work.close();
      scope.markRollbackOnly(messageOf(error));
      const isOwn = error instanceof RolledBackError && error.xid === scope.xid;
      scope.decision = await calls.tryRollBack(scope.xid, isOwn ? error.detail : error);
      if (!isOwn || !isRetryable(scope)) throw error;
      throw new RolledBackError(error.xid, error.code, error.detail, true);
    });
    if (scope.remoteWork) forbidEnclosingRetries(scope.remoteWork);
    else if (scope.hasWritten && !key) forbidEnclosingRetries(`the writes of transaction ${scope.xid}`);
    scope.decision = await calls.commit(scope.xid, key?.result);
    if (scope.decision.outcome !== Outcome.COMMITTED) throw rolledBackError(scope.decision);
    return result;
  } finally {
    scope.end();
    const { decision } = scope;
    // The undo would wait for the locks of a local transaction that ends only after this function.
    if (decision && !scope.work.mayHoldLocks && !signal?.aborted)
      scope.isUndone = await calls.awaitUndo(decision, undoWaitMs);
    const isVisible = decision?.outcome === Outcome.COMMITTED && !decision.isHidden;
    if (decision && (isVisible || scope.isUndone)) scope.late.settle(decision.outcome);
    const { hooks } = scope;
    scope.hooks = undefined;
    if (decision && !decision.isHidden) await runHooks(hooks, decision);
    else runHooksLater(hooks, scope, calls);
  }
}

function isRetryable(scope: Scope): boolean {
  const { decision } = scope;
  return decision?.outcome === Outcome.ROLLED_BACK && (decision.isRetryable || scope.isRetryable);
}

function mayRepeat(scope: Scope, error: unknown, startedAt: number): boolean {
  const { decision, work } = scope;
  if (decision?.outcome !== Outcome.ROLLED_BACK) return false;
  // That is the error of another transaction, which the work began inside `local`.
  if (chainOf(error).some((link) => link instanceof OutcomeUnknownError)) return false;
  if (!isRetryable(scope) && !isConflict(error)) return false;
  if (!work.mayHoldLocks && !failedInEnclosing(error, startedAt)) return scope.isUndone;
  warn(
    `transaction ${decision.xid} is not retried, because a local transaction is still open, or ` +
      "began before it; begin and end that inside the work",
  );
  return false;
}

/** The work is pending also between its statements, or its first half could commit alone. */
function runJoined<T>(outer: Scope, name: string, run: () => Promise<T>, key?: Key): Promise<T> {
  const what = `the inner transaction "${name}"`;
  const runAndStore = async (): Promise<T> => {
    key?.checkCanJoin();
    const result = await run();
    if (!key || outer.rollbackReason !== undefined) return result;
    // A repeat would find the key, and skip work that an enclosing local transaction has lost.
    forbidRetry(`${what} with its key`);
    outer.work.needOpenTransactions();
    await key.store();
    return result;
  };
  return outer.require(what, runAndStore, "inner");
}

/** Runs the work, finishes the scope, and throws unless the transaction may commit. */
async function runToEnd<T>(
  scope: Scope,
  run: (scope: Scope) => Promise<T>,
  { key, older }: Terms,
): Promise<T> {
  const result = await run(scope);
  confineReturnedStream(scope, result);
  const pending = await scope.work.closeAndCheck();
  if (pending === undefined) scope.checkConflict();
  let objection = pending ?? checkResponse(scope, result);
  // With a key, a repeat of the request completes the work.
  if (scope.hasWritten && !key) objection ??= await checkOlderWork(older);
  if (key && (scope.rollbackReason ?? objection) === undefined) {
    // In a scope of its own, because the work's takes no more writes.
    const storing = newScope(scope.xid, "transaction", scope.deadline);
    storing.calls = scope.calls;
    scope.onEnd(storing.end.bind(storing));
    await awaitIn(storing, () => key.store());
  }
  const reason = scope.rollbackReason ?? objection;
  if (reason !== undefined) throw new RolledBackError(scope.xid, "REQUESTED", reason);
  return result;
}

/**
 * Runs `work` in a transaction that was begun elsewhere, and leaves the decision to that place.
 * There is no response to carry a rollback-only mark, so the mark rolls the transaction back.
 * So does pending work. Tasks that outlive `work` cannot write until the transaction has committed.
 *
 * @throws {RolledBackError} if `work` returns after such a mark.
 */
export async function withXid<T>(xid: string, work: () => T): Promise<Awaited<T>> {
  const checked = parseXid(xid);
  const outer = currentScope();
  if (outer?.xid === checked && !outer.isLate) return await work();
  if (!hasKey()) await fetchKey(defaultCalls);
  const scope = newScope(checked, "withXid");
  scope.enclosingWork = currentWork();
  const run = async (): Promise<Awaited<T>> => {
    const value = await work();
    scope.checkConflict();
    return value;
  };
  const result = await awaitIn(scope, run).finally(async () => {
    const pending = await scope.work.closeAndCheck();
    if (pending !== undefined) scope.markRollbackOnly(pending);
    scope.end();
    const rollBack = (): unknown => defaultCalls().tryRollBack(checked, scope.rollbackReason);
    // Tasks that `work` has started keep the XID, and may set the mark later.
    scope.onRollbackOnly = rollBack;
    if (scope.rollbackReason !== undefined) await rollBack();
  });
  if (scope.rollbackReason === undefined) return result;
  throw new RolledBackError(checked, "REQUESTED", scope.rollbackReason);
}

async function unlessAborted<T>(
  signal: AbortSignal | undefined,
  work: () => Promise<T>,
): Promise<T> {
  if (!signal) return work();
  signal.throwIfAborted();
  const { promise: aborted, reject } = Promise.withResolvers<never>();
  const abort = (): void => {
    reject(signal.reason);
  };
  signal.addEventListener("abort", abort);
  try {
    return await Promise.race([aborted, work()]);
  } finally {
    signal.removeEventListener("abort", abort);
  }
}
