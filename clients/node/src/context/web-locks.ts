// Node.js calls the callback of a Web Lock that had to wait in the context of another request for
// that lock. Its writes would then commit or roll back with the wrong transaction.

import { AsyncLocalStorage } from "node:async_hooks";
import { locks } from "node:worker_threads";

import { once, wrap } from "./hook.js";

// `navigator.locks` has the same prototype.
const prototype = Object.getPrototypeOf(locks) as typeof locks;

once(prototype, () => {
  wrap(prototype, "request", (_, args, request) =>
    // Not `boundToCaller`: under Jest, each file has its own storage, and all share this hook.
    request(...args.map((arg) => (typeof arg === "function" ? awaitedInCaller(arg) : arg))),
  );
});

/** Awaits the result too, because ORMs start a query only when it is awaited. */
function awaitedInCaller(callback: unknown): unknown {
  const call = callback as (lock: unknown) => unknown;
  return AsyncLocalStorage.bind(async (lock: unknown) => await call(lock));
}
