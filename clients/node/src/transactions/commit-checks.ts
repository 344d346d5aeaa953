// Signs that a transaction whose function has returned is only half of what its request has done.

import { type Context, isOrdinary, isOutside } from "../context/current.js";
import type { Scope } from "../context/scope.js";
import { type OpenWork, openWorkOf } from "../databases/open-work.js";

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
 * The local transactions of a request or job that enclose the running task. Inside `local`, that is
 * taken to be deliberate. Call this before the first `await`, which may hide whose they are.
 */
export function olderWorkOf(context: Context): OpenWork[] {
  if (!isOrdinary(context) && !(isOutside(context) && context.place === "implied")) return [];
  return openWorkOf(context).filter((work) => work.opener.context === context && work.enclosesTask);
}

/** Resolves to the reason for a rollback if the writes of one of those could still be lost. */
export async function checkOlderWork(older: readonly OpenWork[]): Promise<string | undefined> {
  for (const work of older) {
    const isOpen = openWorkOf(work.opener.context).includes(work);
    if (!isOpen || !(await work.askHasWritten())) continue;
    return (
      "a local transaction that began before it has written and is still open, so it could fail " +
      "after this commit; begin the global transaction first, give it an idempotency key, or " +
      "claim a job inside local"
    );
  }
  return undefined;
}
