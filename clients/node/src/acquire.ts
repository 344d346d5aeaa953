// A task's wait for a connection of a pool, which is pending work.

import { bound, currentContext, currentWork, runIn } from "./context.js";
import { CONNECTION_WAIT, tracked } from "./pending-work.js";

export type ConnectionHook = (connection: never) => void;
type Callback = (error: unknown, ...result: unknown[]) => void;

/** For a pool that returns a promise. Resolves to the result of `acquire`, hooked. */
export function acquireHooked(acquire: () => unknown, hook: ConnectionHook): unknown {
  // Outside any context, because the pool may open and prepare a connection for another task.
  return tracked(CONNECTION_WAIT, async () => {
    const connection = await runIn(undefined, acquire);
    hook(connection as never);
    return connection;
  });
}

/** For a pool that calls back, which it does in the context of the task that frees a connection. */
export function afterWait(callback: unknown): Callback {
  const end = currentWork()?.start(CONNECTION_WAIT);
  return bound(currentContext(), (error, ...result) => {
    end?.(error);
    (callback as Callback)(error, ...result);
  });
}
