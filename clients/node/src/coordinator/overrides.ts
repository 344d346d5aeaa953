import type { IncomingMessage, ServerResponse } from "node:http";

import type { Calls } from "../context/coordinator-calls.js";

export type Listener = (request: IncomingMessage, response: ServerResponse) => void;

/** What `accede/testing` replaces while its environment runs. */
export interface Overrides {
  readonly calls: Calls;
  readonly secret: string;
  /** Goes into the ids of idempotency keys, because earlier tests' results are still stored. */
  keySalt: string;
  /** Serves the callbacks of one `Actions`, and returns their base URL. */
  serve(listener: Listener): string;
}

// In the global registry, because test runners load modules again.
const OVERRIDES = Symbol.for("accede.overrides");
const shared = globalThis as { [OVERRIDES]?: Overrides | undefined };

export function currentOverrides(): Overrides | undefined {
  return shared[OVERRIDES];
}

export function setOverrides(overrides: Overrides | undefined): void {
  shared[OVERRIDES] = overrides;
}
