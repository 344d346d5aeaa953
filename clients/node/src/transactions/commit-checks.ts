// Signs that a transaction whose function has returned is only half of what its request has done.

import { type Context, isOrdinary, isOutside } from "../context/current.js";
import type { Scope } from "../context/scope.js";
import { openWorkOf } from "../databases/open-work.js";

/** Returns the reason for a rollback if the function has set or returned an error response. */
export function checkResponse(scope: Scope, result: unknown): string | undefined {
  const status = scope.errorStatus ?? errorStatusOf(result);
  if (status === undefined || !scope.hasWritten) return undefined;
  return (
    `its function wrote, and then gave its response the error status ${String(status)}; throw ` +
    "an error to roll back, or set the status after the transaction to keep the writes"
  );
}

/** Only for a `Response` that the application has made. One that `fetch` has received has a URL. */
function errorStatusOf(result: unknown): number | undefined {
  const response = Object(result) as Response & { [Symbol.toStringTag]?: string };
  const isResponse = Symbol.toStringTag in response && response[Symbol.toStringTag] === "Response";
  return isResponse && response.status >= 400 && !response.url ? response.status : undefined;
}

/**
 * Resolves to the reason for a rollback if the request or job had begun a local transaction before
 * `startedAt` whose writes could still be lost. Inside `local`, that is taken to be deliberate.
 */
export async function checkOlderWork(context: Context, startedAt: number): Promise<string | undefined> {
  if (!isOrdinary(context) && !(isOutside(context) && context.place === "implied")) return undefined;
  for (const work of openWorkOf(context)) {
    const isOlder = work.opener.context === context && work.beganAt < startedAt;
    if (!isOlder || !(await work.askHasWritten())) continue;
    return (
      "a local transaction that began before it has written and is still open, so it could fail " +
      "after this commit; begin the global transaction first, give it an idempotency key, or " +
      "claim a job inside local"
    );
  }
  return undefined;
}
