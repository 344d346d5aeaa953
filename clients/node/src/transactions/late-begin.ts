// When a task that has outlived its transaction may begin another, with `transaction` or a saga.

import { currentScope } from "../context/current.js";
import { outcomeCheck } from "../context/decision-wait.js";
import { RolledBackError, warnOnce } from "../context/errors.js";
import { Outcome } from "../context/outcome.js";
import { defaultCalls } from "../coordinator/client.js";

/** For late work. Resolves once `what` may begin a new transaction, and rejects if it must not. */
export async function admitLateBegin(what: string, signal?: AbortSignal): Promise<void> {
  await outcomeCheck(signal);
  signal?.throwIfAborted();
  const scope = currentScope();
  if (scope?.origin !== "withXid") return;
  const { xid, late } = scope;
  if (late.outcome !== Outcome.ACTIVE) {
    const problem = `${what} does not join ${xid}, because the coordinator does not know that`;
    if (late.outcome === "unknown") warnOnce("transaction after withXid", problem);
    return;
  }
  const refusal =
    `${what} starts in ${xid} after its withXid has returned, and may be undone with that; ` +
    "await the task inside withXid, or start it inside local";
  // A new transaction would survive the rollback of the one whose caller may await this task.
  const state = await defaultCalls().tryRollBack(xid, refusal);
  if (state?.outcome === Outcome.COMMITTED) return;
  throw new RolledBackError(xid, "REQUESTED", refusal);
}
