import type { Calls } from "../context/coordinator-calls.js";
import {
  bound,
  currentAttempt,
  currentContext,
  currentScope,
  local,
  withoutLock,
} from "../context/current.js";
import { AccedeError, messageOf, warn } from "../context/errors.js";
import { Outcome, type State, UNDO_WAIT_MS } from "../context/outcome.js";
import type { Attempt, Hook, Scope } from "../context/scope.js";
import { defaultCalls } from "../coordinator/client.js";
import { poller } from "../coordinator/poller.js";
import { currentSender, openWorkOf } from "../databases/open-work.js";

const MAX_WAITING = 10_000;

/** The hooks of transactions that are decided elsewhere, by XID. */
const polled = new Map<string, Hook[]>();
const waiting = new Set<Hook>();

/**
 * Runs `hook` inside `local` once the global transaction has committed. Outside a transaction it
 * runs at once, and the returned promise waits for it. An error in it only causes a warning.
 *
 * Inside a local transaction that has written, the hook is dropped if that or its savepoint rolls
 * back. Without a global transaction, it then runs after the local commit, and nothing waits for it.
 *
 * A hook is lost if the process ends first. Use `publish` for what must not be lost.
 */
export function afterCommit(hook: () => unknown): Promise<void> {
  const entry: Hook = { on: Outcome.COMMITTED, run: hook, attempt: currentAttempt() };
  // In doubt, the hook follows no local transaction, because a lost hook is worse than a needless one.
  const [open, another] = openWorkOf(currentSender().context);
  const followed = open?.takesHooks && !another ? open : undefined;
  if (register(entry)) followed?.addHook({ onDrop: () => (entry.isDropped = true) });
  else if (followed) followed.addHook({ onCommit: bound(currentContext(), () => runHook(hook)) });
  else return runHook(hook);
  return Promise.resolve();
}

/** Like {@link afterCommit}, for a rollback. Outside a transaction, `hook` never runs. */
export function afterRollback(hook: () => unknown): void {
  register({ on: Outcome.ROLLED_BACK, run: hook });
}

/** Returns false outside a transaction. */
function register(hook: Hook): boolean {
  if (typeof hook.run !== "function") throw new TypeError("a hook must be a function");
  const scope = currentScope();
  if (!scope) return false;
  if (waiting.size >= MAX_WAITING) {
    const reason = `${String(MAX_WAITING)} hooks are already waiting for their transactions`;
    scope.markRollbackOnly(reason);
    throw new AccedeError(`${reason}; check that ACCEDE_COORDINATOR names the coordinator`);
  }
  if (scope.hooks) scope.hooks.push(hook);
  else runHooksLater([hook], scope, scope.calls ?? defaultCalls());
  waiting.add(hook);
  if (hook.on === Outcome.COMMITTED) scope.noteWrite();
  return true;
}

export async function runHooks(hooks: Hook[], { xid, outcome }: State): Promise<void> {
  for (const hook of hooks) waiting.delete(hook);
  for (const { on, run, attempt, isDropped } of hooks) {
    if (on === outcome && !isDropped && !hasFailed(attempt)) await runHook(run, xid);
  }
}

function hasFailed(attempt: Attempt | undefined): boolean {
  return attempt !== undefined && (attempt.hasFailed || hasFailed(attempt.outer));
}

/** Runs the hooks in the background, when the coordinator reports a decision. */
export function runHooksLater(added: Hook[], { xid, deadline }: Scope, calls: Calls): void {
  if (added.length === 0) return;
  const known = polled.get(xid);
  if (known) {
    known.push(...added);
    return;
  }
  const hooks = [...added];
  polled.set(xid, hooks);
  poller.decision(xid, deadline, calls).then(
    async (state) => {
      if (hooks.some(({ on }) => on === state.outcome)) await calls.awaitUndo(state, UNDO_WAIT_MS);
      // Hooks that are registered meanwhile keep their order.
      while (hooks.length > 0) await withoutLock(() => runHooks(hooks.splice(0), state));
      polled.delete(xid);
    },
    (error: unknown) => {
      polled.delete(xid);
      for (const hook of hooks) waiting.delete(hook);
      warn(`the hooks of transaction ${xid} are dropped: ${messageOf(error)}`);
    },
  );
}

async function runHook(hook: () => unknown, xid?: string): Promise<void> {
  try {
    await local(hook);
  } catch (error) {
    warn(`a hook${xid ? ` of transaction ${xid}` : ""} failed: ${messageOf(error)}`);
  }
}
