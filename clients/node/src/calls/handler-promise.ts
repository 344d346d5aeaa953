// Watches the promise of a handler without changing whether its rejection counts as unhandled.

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
 * that discards it. So this notes the calls of `then` until the handler returns. A promise hook cannot
 * tell those from the handler's own `await` of a thenable.
 */
export function runWatched(handler: () => unknown, watcher: Watcher): unknown {
  const chained = new WeakSet<object>();
  const prototype = Promise.prototype as { then: (...args: unknown[]) => unknown };
  const original = prototype.then;
  function then(this: object, ...args: unknown[]): unknown {
    const child = original.apply(this, args);
    chained.add(this);
    return child;
  }
  // Unlike an assignment, this does not throw if the prototype is frozen.
  Reflect.set(prototype, "then", then);
  let result: unknown;
  try {
    result = handler();
  } finally {
    if (prototype.then === then) prototype.then = original;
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
