import { currentWork, inheritedScope } from "../context/current.js";
import type { Scope } from "../context/scope.js";

/**
 * Keeps the commands on one connection in order while late work waits or asks for its outcome.
 * Other tasks pass a wait, because the decision may depend on them. They do not pass a question.
 */
export class LateCommands {
  /** The turn of the last delayed command of each scope that waits, and of all other tasks. */
  readonly #lastTurns = new Map<Scope | undefined, Promise<void>>();

  /** Returns a promise only if the running task's command is delayed, as by its own `wait`. */
  turn(wait: Promise<void> | undefined): Promise<void> | undefined {
    if (!wait && this.#lastTurns.size === 0) return undefined;
    const scope = inheritedScope();
    const waiter = scope?.isLate && scope.origin !== "withXid" ? scope : undefined;
    const ahead = this.#lastTurns.get(waiter) ?? this.#lastTurns.get(undefined);
    if (!wait && !ahead) return undefined;
    const endTask = currentWork()?.start("a statement");
    const turn: Promise<void> = Promise.all([ahead, wait]).then(() => {
      if (this.#lastTurns.get(waiter) === turn) this.#lastTurns.delete(waiter);
      endTask?.();
    });
    this.#lastTurns.set(waiter, turn);
    return turn;
  }
}
