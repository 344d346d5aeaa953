import { AsyncLocalStorage } from "node:async_hooks";

import type { Scope } from "./scope.js";

/** Where a task runs: in a global transaction, inside `local`, or in neither. */
export type Context = Scope | "local" | undefined;

// A bundler can load this module twice. With a storage each, the copy that hooks the pool would not
// see the XID that the other one has set.
const STORAGE = Symbol.for("accede.scope");
const shared = globalThis as { [STORAGE]?: AsyncLocalStorage<Context> };
const storage = (shared[STORAGE] ??= new AsyncLocalStorage());

export function currentContext(): Context {
  return storage.getStore();
}

export function currentScope(): Scope | undefined {
  const context = currentContext();
  return context === "local" ? undefined : context;
}

export function runIn<T>(context: Context, work: () => T): T {
  return storage.run(context, work);
}

/** Awaits the result inside the context, because ORMs start a query only when it is awaited. */
export function awaitIn<T>(context: Context, work: () => T): Promise<Awaited<T>> {
  return runIn(context, async (): Promise<Awaited<T>> => await work());
}

/** Returns a function that runs in `context`, whoever calls it. */
export function bound<A extends unknown[], R>(
  context: Context,
  callback: (...args: A) => R,
): (...args: A) => R {
  return function (this: unknown, ...args) {
    return runIn(context, () => callback.apply(this, args));
  };
}

/** Returns the XID of the running task, or `undefined` outside a global transaction. */
export function currentXid(): string | undefined {
  return currentScope()?.xid;
}

/**
 * Runs `work`, and everything that it starts, outside any global transaction. Its writes pass
 * `accede.xid=required`, and their commit waits for rows that are undecided.
 */
export function local<T>(work: () => T): Promise<Awaited<T>> {
  return awaitIn("local", work);
}

/** Runs `work` as if it had lost its XID, so `accede.xid=required` refuses its writes. */
export function withoutXid<T>(work: () => T): Promise<Awaited<T>> {
  return awaitIn(undefined, work);
}
