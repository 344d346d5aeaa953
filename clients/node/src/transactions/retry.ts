import { AsyncLocalStorage } from "node:async_hooks";
import { setTimeout as sleep } from "node:timers/promises";

import { refuseRepeat } from "../context/attempts.js";
import { awaitIn, currentAttempt, currentScope, tracked } from "../context/current.js";
import { warn } from "../context/errors.js";
import { failedInEnclosing, isConflict, leavesPartialBatch } from "../context/failures.js";
import type { Attempt } from "../context/scope.js";

const FIRST_PAUSE_MS = 5;
const LONGEST_PAUSE_MS = 250;
const WITHOUT_DEADLINE_MS = 10_000;

const PARTIAL =
  "retry cannot repeat a batch of which a part may have committed; put it in a local transaction";

/** An attempt as the transactions that begin inside it see it. They replace its context. */
interface Enclosing {
  readonly outer: Enclosing | undefined;
  committed?: string;
}

const enclosing = new AsyncLocalStorage<Enclosing>();

/**
 * Runs `work`, and again after SQLSTATE 40001 or 40P01, until the global transaction's deadline or
 * for 10 s without one. `work` must contain its whole local transaction. The commit hooks of a
 * failed attempt are discarded. An attempt that has called an action, or another service other than
 * to read, is not repeated. Neither is a batch that has partly committed, nor an attempt that has
 * committed a write to the global transaction.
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
      if (attempt?.unrepeatable) {
        refuseRepeat(attempt, attempt.unrepeatable);
        throw error;
      }
      if (hasLeftScope) return await retry(work);
      if (attempt) attempt.isRepeated = true;
      if (scope) scope.conflict = undefined;
      scope?.noteProgress();
      await tracked("a retry", () => sleep(pause));
      if (scope && (scope.isFinished || scope.rollbackReason !== undefined)) throw error;
    }
  }
}

/** Like `forbidRetry`, for work that commits in a transaction of its own. */
export function forbidEnclosingRetries(what: string): void {
  for (let attempt = enclosing.getStore(); attempt; attempt = attempt.outer)
    attempt.committed = what;
}
