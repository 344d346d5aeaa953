// Where a task that has outlived its scope stops to learn the outcome.

import { currentScope } from "./current.js";

/**
 * Precedes a checkout or a call. Returns a promise only if the running task must wait for its
 * transaction's decision. The promise also resolves when `signal` aborts.
 */
export function decisionWait(signal?: AbortSignal | null): Promise<void> | undefined {
  return currentScope()?.origin === "withXid" ? undefined : outcomeCheck(signal);
}

/** Precedes a statement or a transaction. Like {@link decisionWait}, but a task of `withXid` asks. */
export function outcomeCheck(signal?: AbortSignal | null): Promise<void> | undefined {
  const learning = signal?.aborted ? undefined : currentScope()?.late.learn();
  if (!learning || !signal) return learning;
  return new Promise((resolve) => {
    const proceed = (): void => {
      signal.removeEventListener("abort", proceed);
      resolve();
    };
    signal.addEventListener("abort", proceed);
    void learning.then(proceed);
  });
}
