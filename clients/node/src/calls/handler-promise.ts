// Watches the promise of a handler without changing whether its rejection counts as unhandled.

import { promiseHooks } from "node:v8";

export interface Watcher {
  /** The handler has returned a promise. */
  onPending(): void;
  onRejected: ((error: unknown) => void) | undefined;
  onSettled(): void;
}

/**
 * Runs a handler, and returns what its caller must get as the result.
 *
 * Watching a promise marks it as handled, so a second promise must carry the rejection on. But a
 * wrapper such as express-async-errors handles the promise itself and also returns it, to a caller
 * that discards it. Only a promise hook can tell the two cases apart.
 */
export function runWatched(handler: () => unknown, watcher: Watcher): unknown {
  const chained = new Set<unknown>();
  const stop = promiseHooks.onInit((_, parent) => void chained.add(parent)) as () => void;
  let result: unknown;
  try {
    result = handler();
  } finally {
    stop();
  }
  if (!(result instanceof Promise)) return result;
  const isHandled = chained.has(result);
  watcher.onPending();
  const watched = result.then(
    (value: unknown) => {
      watcher.onSettled();
      return value;
    },
    (error: unknown) => {
      watcher.onRejected?.(error);
      watcher.onSettled();
      if (!isHandled) throw error;
    },
  );
  return isHandled ? result : watched;
}
