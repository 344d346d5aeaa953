// Tasks that outlive their request, their `transaction` or their `withXid`.

import type { Calls, DecisionSource } from "./coordinator-calls.js";
import { messageOf, warn, warnOnce } from "./errors.js";
import { Outcome, UNDO_WAIT_MS } from "./outcome.js";
import type { Scope } from "./scope.js";

const LONG_WAIT_MS = 5000;
/** How long the coordinator may stay silent before a waiting task gives up. */
const SILENCE_MS = 10_000;
const ONE_TRY = { forMs: 0, blocksMs: 2000 };

/**
 * What the tasks that outlive a scope know of its transaction. After a commit, they run as in
 * `local`. After a rollback, or if the outcome cannot be learned, they can only read.
 *
 * The tasks of a request or a `transaction` wait for the decision. Those of `withXid` only ask,
 * because the decision may be waiting for them. Until it is made, they cannot write.
 */
export class LateWork {
  readonly #scope: Scope;
  readonly #source: DecisionSource;
  #outcome: Outcome | "unknown" = Outcome.ACTIVE;
  #refusalReason = "it did so before it could wait for the decision";
  /** The wait or the question that is under way, which all tasks share. */
  #learning: Promise<void> | undefined;
  #isUnreachable = false;
  #hasWarned = false;
  #mayWrite = true;

  constructor(scope: Scope, source: DecisionSource) {
    this.#scope = scope;
    this.#source = source;
  }

  /** A commit counts once its rows are visible, and a rollback once its undo was awaited. */
  get outcome(): Outcome | "unknown" {
    return this.#outcome;
  }

  /** Whether its tasks run as in `local`. */
  get isOrdinary(): boolean {
    return this.#outcome === Outcome.COMMITTED && this.#mayWrite;
  }

  /** For the code of a stream that a transaction has returned, which a commit must not let write. */
  forbidWrites(): void {
    this.#mayWrite = false;
  }

  /** Returns a promise only if a task must wait for the outcome, or ask for it. */
  learn(): Promise<void> | undefined {
    if (!this.#scope.isLate || this.#outcome !== Outcome.ACTIVE || this.#isUnreachable) return;
    this.#learning ??= (this.#scope.origin === "withXid" ? this.#ask() : this.#wait()).finally(() => {
      this.#learning = undefined;
    });
    return this.#learning;
  }

  settle(outcome: Outcome): void {
    this.#outcome = outcome;
    this.#refusalReason =
      outcome === Outcome.COMMITTED
        ? "its local transaction began before that transaction committed"
        : "that transaction rolled back";
    this.#scope.onRollbackOnly = undefined;
    this.#scope.work.close();
  }

  /** Logs a refusal, because nobody may await the task that gets the error. Returns its text. */
  reportRefusal(attempt: string): string {
    const { xid, isLate, origin } = this.#scope;
    const isUndecided = this.#outcome === Outcome.ACTIVE || this.#outcome === "unknown";
    let reason = this.#refusalReason;
    if (!isLate) reason = "its response is already streaming; do that first, or in afterCommit";
    else if (!this.#mayWrite) reason = "that transaction returned it as a stream; consume it inside";
    else if (origin === "withXid" && isUndecided) reason = "its withXid has ended; await it there";
    const text =
      `a task that outlived transaction ${xid} tried to ${attempt}, ` +
      `which was refused because ${reason}`;
    if (isLate && !this.#hasWarned) warn(text);
    this.#hasWarned ||= isLate;
    return text;
  }

  async #wait(): Promise<void> {
    const { xid, deadline } = this.#scope;
    const advice =
      `a task has waited ${String(LONG_WAIT_MS / 1000)} s for the decision of transaction ${xid}, ` +
      "because its request or block is over. The transaction must not wait for that task; use " +
      "local for work that it awaits";
    const timer = setTimeout(warnOnce, LONG_WAIT_MS, "long wait of late work", advice);
    try {
      const state = await this.#source.decision(xid, deadline, this.#calls, SILENCE_MS);
      await this.#calls.awaitUndo(state, UNDO_WAIT_MS);
      this.settle(state.outcome);
    } catch (error) {
      if (this.#outcome !== Outcome.ACTIVE) return;
      this.#outcome = "unknown";
      this.#refusalReason = `the outcome of that transaction cannot be learned: ${messageOf(error)}`;
    } finally {
      clearTimeout(timer);
    }
  }

  async #ask(): Promise<void> {
    try {
      const state = await this.#calls.state(this.#scope.xid, ONE_TRY);
      if (state.outcome === Outcome.ACTIVE) return;
      // Once the decision is made, it can no longer be waiting for this task.
      if (state.outcome === Outcome.COMMITTED && !state.isHidden) this.settle(state.outcome);
      else await this.#wait();
    } catch (error) {
      if (this.#source.isForgotten(error)) this.#outcome = "unknown";
      else this.#isUnreachable = true;
    }
  }

  get #calls(): Calls {
    return this.#scope.calls ?? this.#source.defaultCalls();
  }
}
