import type { Calls, DecisionSource } from "./coordinator-calls.js";
import { messageOf, warn } from "./errors.js";
import { LateWork } from "./late-work.js";
import type { Outcome, State } from "./outcome.js";
import { PendingWork, type TaskKind } from "./pending-work.js";

/** One run of the work of `retry` in a global transaction. */
export interface Attempt {
  readonly scope: Scope;
  readonly outer: Attempt | undefined;
  hasFailed: boolean;
  isRepeated?: boolean;
  /** What it has done that a failed local transaction does not take back. */
  unrepeatable?: string;
}

/** What `afterCommit` or `afterRollback` has registered. */
export interface Hook {
  readonly on: Outcome;
  readonly run: () => unknown;
  /** The attempt of `retry` whose failure discards the hook. */
  readonly attempt?: Attempt | undefined;
  /** Whether its local transaction or savepoint has rolled back. */
  isDropped?: boolean;
}

/** A call of a hooked client that has not ended. */
export interface OpenCall {
  /** Takes each response, also one whose redirect the client follows by itself. */
  checkRedirect(status: number, header: (name: string) => unknown): void;
}

/** One `transaction` or request in a global transaction. All tasks that inherit it share it. */
export class Scope {
  readonly work: PendingWork = new PendingWork((reason) => {
    this.failLate(reason);
  });
  /** Whether it is rollback-only for a reason that the application's result cannot reflect. */
  hasFailedLate = false;
  readonly late: LateWork;
  readonly beganAt: number = performance.now();
  /** The work of the request in which `transaction` began it, where that is known. */
  enclosingWork: PendingWork | undefined;
  /** Describes a conflict or an unsent write after which nothing has committed or was repeated. */
  conflict: string | undefined;
  /** Likewise for each pool or connection that has failed to reach the proxy. */
  readonly outages: Map<object, string> = new Map();
  /**
   * Whether it or a service that it called has met a conflict, and it has not got past that. Unlike
   * {@link conflict}, this is no reason for a rollback, so it outlasts an error handler's reads.
   */
  isRetryable = false;
  /** The requests that it has sent and that may write, unless their response has denied that. */
  readonly writingCalls: Set<unknown> = new Set();
  /** By their ids. */
  readonly openCalls: Map<string, OpenCall> = new Map();
  /** The error status that one of its tasks has given to a response of HTTP or gRPC. */
  errorStatus: number | undefined;
  /** The hooks that `transaction` will run. Unset where the decision is made elsewhere. */
  hooks: Hook[] | undefined;
  /** The coordinator that began the transaction. Unset where it was begun elsewhere. */
  calls: Calls | undefined;
  /** The coordinator's response to the commit or rollback. Unset where it was begun elsewhere. */
  decision: State | undefined;
  /** Whether it has rolled back, and its rows were seen to be restored. */
  isUndone = false;
  /** Whether a handler has yet to end its response. A stream's scope finishes before that. */
  isResponding = false;
  /** Whether its request's handler has called {@link safeToRepeat}. */
  isSafeToRepeat = false;
  /** An action, a saga or a call that it has made, which must not commit twice. */
  remoteWork: string | undefined;
  onRollbackOnly: (() => void) | undefined;
  onWrite: (() => void) | undefined;
  #hasWritten = false;
  #rollbackReason: string | undefined;
  #endListeners: (() => void)[] | undefined = [];

  constructor(
    decisions: DecisionSource,
    readonly xid: string,
    readonly origin: "transaction" | "request" | "withXid",
    /** When the transaction times out, on the clock of `performance.now()`. */
    readonly deadline?: number,
    /** The id of the call that its request is an attempt of. */
    readonly callId?: string,
  ) {
    this.late = new LateWork(this, decisions);
  }

  /** Whether its `transaction` has ended or its request has responded. It then takes no writes. */
  get isFinished(): boolean {
    return this.work.isClosed;
  }

  /** Whether its tasks are {@link LateWork}, on which the decision no longer depends. */
  get isLate(): boolean {
    return this.isFinished && !this.isResponding;
  }

  /** Whether it may have added something to the transaction that a commit would keep. */
  get hasWritten(): boolean {
    return this.#hasWritten || this.writingCalls.size > 0;
  }

  /** Whether its transaction is decided, its request is done, or its `withXid` has returned. */
  get hasEnded(): boolean {
    return this.#endListeners === undefined;
  }

  /** Why the transaction must not commit. */
  get rollbackReason(): string | undefined {
    return this.#rollbackReason;
  }

  onEnd(listener: () => void): void {
    this.#endListeners?.push(listener);
  }

  end(): void {
    const listeners = this.#endListeners ?? [];
    this.#endListeners = undefined;
    for (const listener of listeners) listener();
  }

  noteWrite(): void {
    this.#hasWritten = true;
    this.onWrite?.();
  }

  /** After a retry or a write, an earlier conflict no longer explains a failure. */
  noteProgress(): void {
    if (this.#rollbackReason === undefined) this.isRetryable = false;
  }

  /** For its successful end. The proxy lets a conflict pass, because it expects a retry. */
  checkConflict(): void {
    const reason = this.conflict ?? this.outages.values().next().value;
    if (reason !== undefined) this.markRollbackOnly(reason);
  }

  markRollbackOnly(reason: string): void {
    if (this.#rollbackReason !== undefined) return;
    this.#rollbackReason = reason;
    this.onRollbackOnly?.();
  }

  /** Like `markRollbackOnly`, for work that was lost or still pending after the result. */
  failLate(reason: string): void {
    this.hasFailedLate ||= this.#rollbackReason === undefined;
    this.markRollbackOnly(reason);
  }

  /** Like `markRollbackOnly`, for callers that need to hear when it is too late. */
  requestRollback(reason: string): void {
    if (this.isFinished && this.#rollbackReason === undefined) {
      warn(`it may be too late to roll back transaction ${this.xid}: ${reason}`);
    }
    this.markRollbackOnly(reason);
  }

  /** Runs work without which the transaction must not commit, even if its error is caught. */
  require<T>(what: string, run: () => Promise<T>, kind: TaskKind = "plain"): Promise<T> {
    return this.work.run(what, kind, async () => {
      try {
        return await run();
      } catch (error) {
        this.requestRollback(`${what} failed: ${messageOf(error)}`);
        throw error;
      }
    });
  }
}
