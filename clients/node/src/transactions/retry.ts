import { AsyncLocalStorage } from "node:async_hooks";
import { setTimeout as sleep } from "node:timers/promises";

import { blameChecks, checkedRefusal, checksAreOn, hasSafetyLevel } from "../context/checks.js";
import { type Attempt, awaitIn, currentAttempt, currentScope } from "../context/current.js";
import { warn } from "../context/errors.js";
import { tracked } from "../context/pending-work.js";
import type { Scope } from "../context/scope.js";

const FIRST_PAUSE_MS = 5;
const LONGEST_PAUSE_MS = 250;
const WITHOUT_DEADLINE_MS = 10_000;
/** A serialization failure, a deadlock, Prisma's code for both, and the number it has from MySQL. */
const CONFLICTS = new Set<unknown>(["40001", "40P01", "P2034", "1213"]);
const CODES = ["code", "sqlState", "originalCode"];
/** Where JavaScript, Sequelize, TypeORM and Prisma keep the error that they wrap. */
const CAUSES = ["cause", "errors", "original", "driverError", "meta", "driverAdapterError"];

type Failure = Partial<Record<string, unknown>>;

/** For a driver's error, when the local transaction in which it occurred began. */
const beginnings = new WeakMap<object, number>();
/** The errors of calls of which a part may have committed, and the scope of each call. */
const partialBatches = new WeakMap<object, Scope | undefined>();
const PARTIAL =
  "retry cannot repeat a batch of which a part may have committed; put it in a local transaction";

/** An attempt as the transactions that begin inside it see it. They replace its context. */
interface Enclosing {
  readonly outer: Enclosing | undefined;
  committed?: string;
}

const enclosing = new AsyncLocalStorage<Enclosing>();

export function noteFailure(error: unknown, transactionBeganAt: number | undefined): void {
  if (isObject(error) && transactionBeganAt !== undefined)
    beginnings.set(error, transactionBeganAt);
}

export function notePartialBatch(error: unknown, scope: Scope | undefined): void {
  if (isObject(error)) partialBatches.set(error, scope);
}

/**
 * Runs `work`, and again after SQLSTATE 40001 or 40P01, until the global transaction's deadline or
 * for 10 s without one. `work` must contain its whole local transaction. The commit hooks of a
 * failed attempt are discarded. An attempt that has called an action, or another service through a
 * strict client other than to read, is not repeated. Neither is a batch that has partly committed,
 * nor, under `ACCEDE_SAFETY=1`, an attempt that has committed a write to the global transaction.
 */
export async function retry<T>(work: () => T): Promise<Awaited<T>> {
  const scope = currentScope();
  const deadline = scope?.deadline ?? performance.now() + WITHOUT_DEADLINE_MS;
  for (let longest = FIRST_PAUSE_MS; ; longest = Math.min(2 * longest, LONGEST_PAUSE_MS)) {
    const startedAt = performance.now();
    const attempt: Attempt | undefined = scope && {
      scope,
      outer: currentAttempt(),
      hasFailed: false,
    };
    const own: Enclosing = { outer: enclosing.getStore() };
    try {
      return await enclosing.run(own, () => (attempt ? awaitIn(attempt, work) : work()));
    } catch (error) {
      if (attempt) attempt.hasFailed = true;
      const pause = Math.random() * longest;
      const isRepeatable = isConflict(error) && !failedInEnclosing(error, startedAt);
      // Late work that a commit has made ordinary is no longer bound by its transaction's deadline.
      const hasLeftScope = scope !== currentScope();
      if (!isRepeatable || (!hasLeftScope && performance.now() + pause >= deadline)) throw error;
      if (leavesPartialBatch(error)) {
        scope?.requestRollback(PARTIAL);
        warn(PARTIAL);
        throw error;
      }
      if (own.committed) {
        warn(
          `retry cannot repeat ${own.committed}, which may have committed; move that out of retry`,
        );
        throw error;
      }
      const unrepeatable = attempt && unrepeatableOf(attempt);
      if (unrepeatable) {
        refuseRepeat(attempt, unrepeatable);
        throw error;
      }
      if (hasLeftScope) return await retry(work);
      if (attempt) attempt.isRepeated = true;
      if (scope) scope.conflict = undefined;
      await tracked("a retry", () => sleep(pause));
      if (scope && (scope.isFinished || scope.rollbackReason !== undefined)) throw error;
    }
  }
}

/** Keeps the enclosing calls of `retry` from repeating, which would charge a card twice. */
export function forbidRetry(what: string): void {
  const scope = currentScope();
  if (scope) scope.remoteWork = what;
  forbidRepeat(currentAttempt(), what);
}

/** Takes the attempt, because a commit is reported from the connection's context. */
export function noteCommittedWrite(attempt: Attempt | undefined): void {
  if (attempt && hasSafetyLevel()) forbidRepeat(attempt, "a write that has committed");
}

function forbidRepeat(innermost: Attempt | undefined, what: string): void {
  for (let attempt = innermost; attempt; attempt = attempt.outer) {
    attempt.unrepeatable = what;
    // `Promise.all` leaves the other tasks of a failed attempt running.
    if (attempt.isRepeated) refuseRepeat(attempt, what);
  }
}

/** Like {@link forbidRetry}, for work that commits in a transaction of its own. */
export function forbidEnclosingRetries(what: string): void {
  for (let attempt = enclosing.getStore(); attempt; attempt = attempt.outer)
    attempt.committed = what;
}

/** Precedes a call that may write, through a client that is not strict. */
export function noteLenientCall(what: string): void {
  for (let attempt = currentAttempt(); attempt; attempt = attempt.outer) attempt.lenientCall = what;
  if (checksAreOn()) forbidRetry(what);
}

function unrepeatableOf({ unrepeatable, lenientCall }: Attempt): string | undefined {
  if (unrepeatable !== undefined || lenientCall === undefined) return unrepeatable;
  const problem = `retry repeats ${lenientCall}, which may then write twice; move that out of retry`;
  return checkedRefusal("repeated lenient call", problem) ? lenientCall : undefined;
}

function refuseRepeat({ scope, lenientCall }: Attempt, what: string): void {
  const problem = `retry cannot repeat ${what}; move that out of retry`;
  const reason = what === lenientCall ? blameChecks(problem) : problem;
  scope.requestRollback(reason);
  warn(`transaction ${scope.xid} rolls back after a conflict, because ${reason}`);
}

function leavesPartialBatch(error: unknown): boolean {
  return chainOf(error).some(
    (link) => partialBatches.has(link) && !partialBatches.get(link)?.isUndone,
  );
}

export function isConflict(error: unknown): boolean {
  return hasCode(error, CONFLICTS);
}

export function hasCode(error: unknown, codes: ReadonlySet<unknown>): boolean {
  return chainOf(error).some((link) => CODES.some((name) => codes.has(link[name])));
}

/** Whether repeating would leave out what a local transaction did before `startedAt`. */
export function failedInEnclosing(error: unknown, startedAt: number): boolean {
  return chainOf(error).some((link) => (beginnings.get(link) ?? Infinity) < startedAt);
}

/** The error and all that it wraps. */
export function chainOf(error: unknown): Failure[] {
  const chain = new Set([error].filter(isObject));
  for (const link of chain) {
    for (const cause of CAUSES.flatMap((name) => link[name]).filter(isObject)) chain.add(cause);
  }
  return [...chain];
}

function isObject(value: unknown): value is Failure {
  return typeof value === "object" && value !== null;
}
