import { AsyncLocalStorage } from "node:async_hooks";

import { parseXid } from "./xid.js";

/** The global transaction that a task runs in. */
export interface Scope {
  readonly xid: string;
  /** When the transaction times out, on the clock of `performance.now()`. */
  readonly deadline?: number;
  /** The connections that it has used, if it was begun here. */
  readonly sessions?: Set<{ hasOpenWrite(xid: string): Promise<boolean> }>;
}

// A bundler or a second version can load this module twice. With a storage each, the copy that
// hooks the pool would not see the XID that the other one has set.
const STORAGE = Symbol.for("accede.scope");
const shared = globalThis as { [STORAGE]?: AsyncLocalStorage<Scope | undefined> };
const storage = (shared[STORAGE] ??= new AsyncLocalStorage());

export function currentScope(): Scope | undefined {
  return storage.getStore();
}

export function runIn<T>(scope: Scope | undefined, work: () => T): T {
  return storage.run(scope, work);
}

/** Awaits the result inside the scope, because ORMs start a query only when it is awaited. */
export function awaitIn<T>(scope: Scope | undefined, work: () => T): Promise<Awaited<T>> {
  return runIn(scope, async (): Promise<Awaited<T>> => await work());
}

/** Returns a function that runs in `scope`, whoever calls it. */
export function bound<A extends unknown[], R>(
  scope: Scope | undefined,
  callback: (...args: A) => R,
): (...args: A) => R {
  return function (this: unknown, ...args) {
    return runIn(scope, () => callback.apply(this, args));
  };
}

/** Returns the XID of the running task, or `undefined` outside a global transaction. */
export function currentXid(): string | undefined {
  return currentScope()?.xid;
}

/** Runs `work` in a transaction that was begun elsewhere. It neither commits nor rolls back. */
export async function withXid<T>(xid: string, work: () => T): Promise<Awaited<T>> {
  return await awaitIn({ xid: parseXid(xid) }, work);
}

/** Runs `work`, and everything that it starts, outside any global transaction. */
export function withoutXid<T>(work: () => T): Promise<Awaited<T>> {
  return awaitIn(undefined, work);
}
