// Records what an attempt of `retry` has done that must not be repeated.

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
  forbidRepeat(attempt, "a write that has committed");
}

function forbidRepeat(innermost: Attempt | undefined, what: string): void {
  for (let attempt = innermost; attempt; attempt = attempt.outer) {
    attempt.unrepeatable = what;
    // `Promise.all` leaves the other tasks of a failed attempt running.
    if (attempt.isRepeated) refuseRepeat(attempt, what);
  }
}

export function refuseRepeat({ scope }: Attempt, what: string): void {
  const reason = `retry cannot repeat ${what}; move that out of retry`;
  scope.requestRollback(reason);
  warn(`transaction ${scope.xid} rolls back after a conflict, because ${reason}`);
}
