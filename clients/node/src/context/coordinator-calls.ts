// What a scope knows of the coordinator's client. The folder `coordinator` implements it.

import type { State } from "./outcome.js";

export type Json = Partial<Record<string, unknown>>;

export interface Patience {
  /** How long the call is retried. Defaults to the coordinator's `retryForMs`. */
  readonly forMs?: number;
  /** Added to that, for a call that waits at the coordinator. */
  readonly longerMs?: number;
  /** How long an attempt is left to wait, as for a call that is not idempotent. */
  readonly blocksMs?: number;
}

/** The calls to one coordinator or cluster. */
export interface Calls {
  /** Makes any call, such as `Actions/Add`. It is repeated if `read` throws. */
  call<T>(
    method: string,
    request: Json | (() => Json),
    read: (response: Json) => T,
    patience?: Patience,
  ): Promise<T>;
  /** Resolves to the new XID. Under a named lock, it commits only while that is held. */
  begin(name: string, timeoutMs: number): Promise<string>;
  /** Resolves to the decision, which may be a rollback. `result` is kept for a claimed key. */
  commit(xid: string, result?: string): Promise<State>;
  rollBack(xid: string, reason: unknown, patience?: Patience): Promise<State>;
  /** Warns instead of throwing, because the caller must get the error of its own work. */
  tryRollBack(xid: string, reason: unknown): Promise<State | undefined>;
  state(xid: string, patience?: Patience): Promise<State>;
  /** After a rollback, waits until its rows are restored. Warns and resolves to false if not. */
  awaitUndo(state: State, forMs: number): Promise<boolean>;
}

/** How late work learns the decision on its transaction. */
export interface DecisionSource {
  /** The coordinator to ask about a transaction that was begun elsewhere. */
  defaultCalls(): Calls;
  /** Polls until the decision is made and a commit's rows are visible. */
  decision(
    xid: string,
    deadline: number | undefined,
    calls: Calls,
    silenceMs: number,
  ): Promise<State>;
  /** Whether an error says that the coordinator does not know the transaction. */
  isForgotten(error: unknown): boolean;
}
