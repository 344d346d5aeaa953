import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate as nextTurn } from "node:timers/promises";

import { messageOf } from "./errors.js";

/**
 * How long a response waits for what may in turn be waiting for the response: an open local
 * transaction that has not written yet, and an inner `transaction` that began before its end.
 */
const GRACE_MS = 500;
const SETUP_MS = 5000;
const STILL_OPEN =
  "a local transaction that wrote or failed was still open; begin it inside the global " +
  "transaction, and await its commit there";

/**
 * - `cursor` goes on only as fast as its rows are consumed.
 * - `inner` is a `transaction` that has joined. The response may be produced inside it.
 * - `setup` runs on a connection that this scope has opened. The pools of Knex and Sequelize set up
 *   a new connection in the context of a task that may get another one and move on.
 */
export type TaskKind = "plain" | "cursor" | "inner" | "setup";

interface Task {
  readonly what: string;
  readonly kind: TaskKind;
  /** What an inner transaction has to do with the response. Without a role, nobody awaited it. */
  role?: "responds" | "awaits the response";
}

/** The inner transactions around the running task. */
const innerTasks = new AsyncLocalStorage<Task[]>();

export interface OpenTransaction {
  readonly beganAt: number | undefined;
  /** Also true if it has failed, or cannot be asked. */
  hasWritten(): Promise<boolean>;
}

/** The body of a call's response, until it has been read to its end. */
interface OpenBody {
  readonly call: string;
  isStillStreaming(): Promise<boolean>;
}

/**
 * What a scope has started and not yet ended. The coordinator learns of a branch only at its local
 * commit, so it would commit without this work.
 *
 * It is first *sealed*, when the application has stated its result and can no longer react to a
 * failure, and then *closed*, when that result is passed on.
 */
export class PendingWork {
  readonly #tasks = new Set<Task>();
  readonly #transactions = new Set<OpenTransaction>();
  /** The open local transactions that may have the work behind a key's stored result. */
  readonly #needed = new Set<OpenTransaction>();
  readonly #bodies = new Set<OpenBody>();
  readonly #onLateFailure: (reason: string) => void;
  readonly #waiters = new Set<() => void>();
  #changes = 0;
  #isSealed = false;
  #isClosed = false;

  constructor(onLateFailure: (reason: string) => void) {
    this.#onLateFailure = onLateFailure;
  }

  get isSealed(): boolean {
    return this.#isSealed;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Whether a local transaction is open, and may keep its locks for as long as it likes. */
  get mayHoldLocks(): boolean {
    return this.#transactions.size > 0 || this.#tasks.values().some(({ kind }) => kind === "cursor");
  }

  /** Returns the function that ends the task, with its error if it has failed. */
  start(what: string, kind: TaskKind = "plain"): (error?: unknown) => void {
    return this.#add({ what, kind });
  }

  /** Runs a task whose failure the caller reports. */
  run<T>(what: string, kind: TaskKind, work: () => Promise<T>): Promise<T> {
    const task = { what, kind };
    const end = this.#add(task);
    const around = innerTasks.getStore() ?? [];
    return (kind === "inner" ? innerTasks.run([...around, task], work) : work()).finally(end);
  }

  /** The running task is about to wait until the response has been sent. */
  noteWaitForResponse(): void {
    for (const task of this.#ownInnerTasks()) task.role = "awaits the response";
    this.#notify();
  }

  /** Returns the function to call at the body's end. */
  addBody(body: OpenBody): () => void {
    this.#bodies.add(body);
    return () => void this.#bodies.delete(body);
  }

  hasTransactionBefore(time: number): boolean {
    return this.#transactions.values().some(({ beganAt = Infinity }) => beganAt < time);
  }

  addTransaction(transaction: OpenTransaction): void {
    this.#transactions.add(transaction);
  }

  removeTransaction(transaction: OpenTransaction): void {
    this.#transactions.delete(transaction);
    this.#needed.delete(transaction);
    this.#notify();
  }

  /** From now on, the scope fails if a local transaction that is open loses its writes. */
  needOpenTransactions(): void {
    for (const transaction of this.#transactions) this.#needed.add(transaction);
  }

  needs(transaction: OpenTransaction): boolean {
    return this.#needed.has(transaction);
  }

  /** Before the seal, the application gets the error and decides for itself. */
  reportFailure(reason: string, isNeeded = false): void {
    if (this.#isSealed) this.#onLateFailure(`after the result was produced, ${reason}`);
    else if (isNeeded) this.#onLateFailure(`after a key's result was stored, ${reason}`);
  }

  seal(): void {
    for (const task of this.#ownInnerTasks()) task.role ??= "responds";
    this.#isSealed = true;
  }

  close(): void {
    this.#isSealed = this.#isClosed = true;
  }

  /** Closes, and describes what is pending. For the end of `transaction`. */
  async closeAndCheck(): Promise<string | undefined> {
    this.seal();
    const until = performance.now() + SETUP_MS;
    // An ORM takes some ticks to pass a statement to its driver.
    await nextTurn();
    while (this.#tasks.size > 0 && performance.now() < until) {
      if (this.#tasks.values().some(({ kind }) => kind !== "setup")) break;
      await this.#nextChange(until);
      await nextTurn();
    }
    this.close();
    return this.#running(false) ?? (await this.#openWrite()) ?? (await this.#unreadStream());
  }

  /** Waits for the work to end, closes, and describes what was still pending at `until`. */
  async closeWhenDone(until: number, isStream: boolean): Promise<string | undefined> {
    this.seal();
    const graceEnd = Math.min(performance.now() + GRACE_MS, until);
    const enclosing = isStream ? [] : [...this.#tasks].filter(({ kind }) => kind === "inner");
    for (;;) {
      await nextTurn();
      if (performance.now() >= until) break;
      const changes = this.#changes;
      const isGrace = performance.now() < graceEnd;
      const ignored = isGrace ? [] : enclosing.filter(({ role }) => role !== "responds");
      const isPending =
        this.#running(isStream, ignored) !== undefined ||
        (this.#transactions.size > 0 && (isGrace || (await this.#openWrite()) !== undefined));
      if (changes !== this.#changes) continue;
      if (!isPending) {
        this.close();
        return isStream ? undefined : (this.#unawaitedInner() ?? (await this.#unreadStream()));
      }
      await this.#nextChange(isGrace ? graceEnd : until);
    }
    this.close();
    return this.#running(isStream) ?? (await this.#openWrite());
  }

  #add(task: Task): (error?: unknown) => void {
    this.#tasks.add(task);
    this.#changes++;
    return (error) => {
      if (!this.#tasks.delete(task)) return;
      if (error) this.reportFailure(`${task.what} failed: ${messageOf(error)}`);
      this.#notify();
    };
  }

  #ownInnerTasks(): Task[] {
    return innerTasks.getStore()?.filter((task) => this.#tasks.has(task)) ?? [];
  }

  #running(isStream: boolean, ignored: Task[] = []): string | undefined {
    const feedsStream = ({ kind }: Task): boolean => kind === "cursor" || kind === "inner";
    const counts = (task: Task): boolean => !(isStream ? feedsStream(task) : ignored.includes(task));
    const task = this.#tasks.values().find(counts);
    return task && `${task.what} was still running; await it`;
  }

  /** Even an inner transaction that awaits the response may have half of its writes ahead of it. */
  #unawaitedInner(): string | undefined {
    const task = this.#tasks.values().find(({ kind }) => kind === "inner");
    return (
      task &&
      `${task.what} was still running after the response, so only a part of it might commit; ` +
        "await it, and respond afterwards"
    );
  }

  async #unreadStream(): Promise<string | undefined> {
    for (const body of this.#bodies) {
      if (!(await body.isStillStreaming())) continue;
      return (
        `the response to ${body.call} was still streaming, so the called service could yet fail; ` +
        "read the body to its end inside the transaction"
      );
    }
    return undefined;
  }

  async #openWrite(): Promise<string | undefined> {
    for (const transaction of [...this.#transactions]) {
      if (await transaction.hasWritten()) return STILL_OPEN;
    }
    return undefined;
  }

  #notify(): void {
    this.#changes++;
    for (const wake of this.#waiters) wake();
  }

  #nextChange(until: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.#waiters.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, Math.max(1, until - performance.now()));
      this.#waiters.add(wake);
    });
  }
}

export const CONNECTION_WAIT = "a wait for a database connection";
