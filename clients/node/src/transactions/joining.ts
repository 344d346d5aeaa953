// Whether a `transaction` or a saga joins the transaction that its task has outlived.

import { checkedRefusal } from "../context/checks.js";
import { currentScope } from "../context/current.js";
import { outcomeCheck } from "../context/decision-wait.js";
import { RolledBackError, warnOnce } from "../context/errors.js";
import { Outcome } from "../context/outcome.js";
import type { Scope } from "../context/scope.js";
import { defaultCalls } from "../coordinator/client.js";

/** For late work. Resolves to `undefined` if `what` must begin a new transaction. */
export async function scopeToJoin(what: string, signal?: AbortSignal): Promise<Scope | undefined> {
  await outcomeCheck(signal);
  signal?.throwIfAborted();
  const scope = currentScope();
  if (scope?.origin !== "withXid") return undefined;
  const { xid, late } = scope;
  if (late.outcome !== Outcome.ACTIVE && scope.isOver) {
    const problem = `${what} does not join ${xid}, because the coordinator does not know that`;
    if (late.outcome === "unknown") warnOnce("transaction after withXid", problem);
    return undefined;
  }
  const problem =
    `${what} starts in ${xid} after its withXid has returned, and may be undone with that; ` +
    "await the task inside withXid, or start it inside local";
  const refusal = checkedRefusal("leak from withXid", problem);
  if (!refusal) return scope;
  // A new transaction would survive the rollback of the one whose caller may await this task.
  const state = await defaultCalls().tryRollBack(xid, refusal);
  if (state?.outcome === Outcome.COMMITTED) return undefined;
  throw new RolledBackError(xid, "REQUESTED", refusal);
}
