import { runSagaAt, type SagaOptions, type SagaResults, type SagaStep } from "./actions/saga.js";
import type { Calls } from "./context/coordinator-calls.js";
import { OutcomeUnknownError } from "./context/errors.js";
import type { Outcome } from "./context/outcome.js";
import { parseXid } from "./context/xid.js";
import { checkDuration, defaultCalls, HttpCalls } from "./coordinator/client.js";
import type { CoordinatorOptions } from "./coordinator/settings.js";
import { type HeldLock, type LockOptions, runLocked } from "./transactions/lock.js";
import { runTransaction, type TransactionOptions } from "./transactions/run.js";

export interface RollBackOptions {
  /** Shown to operators. */
  reason?: string;
  /** How long to wait for the rows to be restored. Defaults to 0, which does not wait. */
  undoWaitMs?: number;
}

export let callsOf: (coordinator: Coordinator) => Calls;

/** A client of one coordinator or cluster. It connects when it is used, and needs no closing. */
export class Coordinator {
  readonly #calls: Calls;

  static {
    callsOf = (coordinator) => coordinator.#calls;
  }

  constructor(options: CoordinatorOptions = {}) {
    this.#calls = new HttpCalls(options);
  }

  /**
   * Runs `work` in a global transaction, and commits it. If `work` throws, it rolls back and
   * rethrows. Inside another transaction it joins, and a failure makes that one roll back.
   *
   * @throws {BeginError | RolledBackError | OutcomeUnknownError | InProgressError | KeyReusedError}
   */
  transaction<T>(
    name: string,
    work: (xid: string) => T,
    options?: TransactionOptions,
  ): Promise<Awaited<T>> {
    return runTransaction(this.#calls, name, work, options);
  }

  /**
   * Runs `work` while holding a named lock. A transaction inside commits only while it is held.
   *
   * @throws {LockTimeoutError | LockLostError}
   */
  lock<T>(name: string, work: (held: HeldLock) => T, options?: LockOptions): Promise<Awaited<T>> {
    return runLocked(this.#calls, name, work, options);
  }

  /**
   * Has the coordinator run the steps, even if this process ends, and resolves to their results.
   * Inside a transaction the saga joins, and is compensated if that rolls back.
   *
   * @throws {BeginError | ActionError | RolledBackError | OutcomeUnknownError}
   */
  runSaga(name: string, steps: readonly SagaStep[], options?: SagaOptions): Promise<SagaResults> {
    return runSagaAt(this.#calls, name, steps, options);
  }

  /**
   * Asks what became of a transaction.
   *
   * @throws {OutcomeUnknownError} if the coordinator does not respond, or no longer knows.
   */
  outcome(xid: string): Promise<Outcome> {
    return outcomeAt(this.#calls, xid);
  }

  /**
   * Rolls a transaction back unless it has committed, and resolves to its outcome.
   *
   * @throws {OutcomeUnknownError} if the coordinator does not respond, or no longer knows.
   */
  async rollBack(
    xid: string,
    { reason = "", undoWaitMs = 0 }: RollBackOptions = {},
  ): Promise<Outcome> {
    const checked = parseXid(xid);
    checkDuration("undoWaitMs", undoWaitMs, 0);
    const state = await this.#calls.rollBack(checked, reason).catch(unknownOutcome(checked));
    await this.#calls.awaitUndo(state, undoWaitMs);
    return state.outcome;
  }
}

/** {@link Coordinator.transaction} with the coordinator that the environment names. */
export async function transaction<T>(
  name: string,
  work: (xid: string) => T,
  options?: TransactionOptions,
): Promise<Awaited<T>> {
  return await runTransaction(defaultCalls(), name, work, options);
}

/** {@link Coordinator.lock} with the coordinator that the environment names. */
export async function lock<T>(
  name: string,
  work: (held: HeldLock) => T,
  options?: LockOptions,
): Promise<Awaited<T>> {
  return await runLocked(defaultCalls(), name, work, options);
}

/** {@link Coordinator.runSaga} with the coordinator that the environment names. */
export async function runSaga(
  name: string,
  steps: readonly SagaStep[],
  options?: SagaOptions,
): Promise<SagaResults> {
  return await runSagaAt(defaultCalls(), name, steps, options);
}

/** {@link Coordinator.outcome} with the coordinator that the environment names. */
export async function outcome(xid: string): Promise<Outcome> {
  return await outcomeAt(defaultCalls(), xid);
}

async function outcomeAt(calls: Calls, xid: string): Promise<Outcome> {
  const checked = parseXid(xid);
  return (await calls.state(checked).catch(unknownOutcome(checked))).outcome;
}

function unknownOutcome(xid: string): (error: unknown) => never {
  return (error) => {
    throw new OutcomeUnknownError(xid, error);
  };
}
