// Records what an attempt of `retry` has done that must not be repeated.

import { blameChecks, checkedRefusal, checksAreOn, hasSafetyLevel } from "./checks.js";
import { currentAttempt, currentScope } from "./current.js";
import { warn } from "./errors.js";
import type { Attempt } from "./scope.js";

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

/** Precedes a call that may write, through a client that is not strict. */
export function noteLenientCall(what: string): void {
  for (let attempt = currentAttempt(); attempt; attempt = attempt.outer) attempt.lenientCall = what;
  if (checksAreOn()) forbidRetry(what);
}

export function unrepeatableOf({ unrepeatable, lenientCall }: Attempt): string | undefined {
  if (unrepeatable !== undefined || lenientCall === undefined) return unrepeatable;
  const problem = `retry repeats ${lenientCall}, which may then write twice; move that out of retry`;
  return checkedRefusal("repeated lenient call", problem) ? lenientCall : undefined;
}

export function refuseRepeat({ scope, lenientCall }: Attempt, what: string): void {
  const problem = `retry cannot repeat ${what}; move that out of retry`;
  const reason = what === lenientCall ? blameChecks(problem) : problem;
  scope.requestRollback(reason);
  warn(`transaction ${scope.xid} rolls back after a conflict, because ${reason}`);
}
