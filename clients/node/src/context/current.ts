import { AsyncLocalStorage } from "node:async_hooks";

import type { PendingWork } from "./pending-work.js";
import type { Attempt, Scope } from "./scope.js";

/** A request that `localByDefault` runs inside `local`, with the tasks that outlive it. */
export interface OrdinaryRequest {
  readonly ordinaryWork: PendingWork;
  /** For a method such as GET, this is `nowait` until the request is over. */
  reads: Reads;
  /** How many global transactions that it has begun are running. */
  transactions: number;
}

/** Work outside any global transaction, other than an ordinary request. */
export interface Outside {
  readonly place: Exclude<Place, Scope | undefined>;
  /** The transaction that it has stepped out of. */
  readonly enclosing: Pick<Scope, "isLate"> | undefined;
}

/** A request whose caller has said that it may have lost its XID. */
export interface LostRequest extends Outside {
  /** Whether a write of it was refused, here or in a service that it has called. */
  isRefused: boolean;
}

/** A value of `accede.reads`: whether reads wait for the undecided writers of their rows. */
export type Reads = "wait" | "nowait";

/** The named lock whose work has started the running task. */
export interface EnclosingLock {
  readonly id: string;
  readonly name: string;
  readonly outer: EnclosingLock | undefined;
  readonly isReleased: boolean;
  readonly signal: AbortSignal;
}

/**
 * Where a task runs: in a global transaction, in one of the following, or nowhere.
 *
 * - `local` is inside `local`.
 * - `implied` is a job or an ordinary request. It is like `local`, except on a connection that goes
 *   to the database itself, where it is as if this package were absent.
 * - `suspended` is inside `withoutXid`.
 * - `unmarked` is a request that must not write, as when its caller has lost an XID.
 */
export type Place = Scope | "local" | "implied" | "suspended" | "unmarked" | undefined;

/** What a task passes on to the tasks and callbacks that it starts. */
export type Context = Scope | Outside | OrdinaryRequest | Attempt | undefined;

export const UNMARKED: Outside = { place: "unmarked", enclosing: undefined };

// A bundler can load this module twice. With a storage each, the copy that hooks the pool would not
// see the XID that the other one has set.
const STORAGE = Symbol.for("accede.scope");
const LOCKS = Symbol.for("accede.lock");
const shared = globalThis as {
  [STORAGE]?: AsyncLocalStorage<Context>;
  [LOCKS]?: AsyncLocalStorage<EnclosingLock | undefined>;
};
const storage = (shared[STORAGE] ??= new AsyncLocalStorage());
/** Apart from the context, because a lock also covers what runs inside `local`. */
const locks = (shared[LOCKS] ??= new AsyncLocalStorage());

export function currentLock(): EnclosingLock | undefined {
  return locks.getStore();
}

export function runUnder<T>(lock: EnclosingLock | undefined, work: () => T): T {
  return lock === currentLock() ? work() : locks.run(lock, work);
}

export function withoutLock<T>(work: () => T): T {
  return runUnder(undefined, work);
}

export function currentContext(): Context {
  return storage.getStore();
}

export function currentPlace(): Place {
  const context = currentContext();
  if (isOrdinary(context)) return "implied";
  if (isOutside(context)) return context.place;
  const scope = inheritedScope();
  return scope?.late.isOrdinary ? "local" : scope;
}

/** Unlike {@link currentScope}, also for late work that a commit has made ordinary. */
export function inheritedScope(): Scope | undefined {
  const context = currentContext();
  if (isOrdinary(context) || isOutside(context)) return undefined;
  return isAttempt(context) ? context.scope : context;
}

/** Inside a transaction, `local` would wait for its own XID. */
export function currentReads(): Reads {
  const context = currentContext();
  if (isOrdinary(context)) return context.reads;
  if (currentPlace() !== "local") return "wait";
  return enclosingTransaction()?.isLate === false ? "nowait" : "wait";
}

function enclosingTransaction(): Outside["enclosing"] {
  const context = currentContext();
  return isOutside(context) ? context.enclosing : currentScope();
}

export function currentScope(): Scope | undefined {
  const place = currentPlace();
  return typeof place === "object" ? place : undefined;
}

/** Where the running task's statements are pending. */
export function currentWork(): PendingWork | undefined {
  const context = currentContext();
  return isOrdinary(context) ? context.ordinaryWork : currentScope()?.work;
}

export function currentAttempt(): Attempt | undefined {
  const context = currentContext();
  return isAttempt(context) ? context : undefined;
}

export function isOrdinary(context: Context): context is OrdinaryRequest {
  return typeof context === "object" && "ordinaryWork" in context;
}

/**
 * For code whose own context was lost, and which is known only by its request. While an ordinary
 * request runs a transaction, such code may be part of that.
 */
export function presumed(context: Context): Context {
  return isOrdinary(context) && context.transactions > 0 ? UNMARKED : context;
}

export function isOutside(context: Context): context is Outside {
  return typeof context === "object" && "place" in context;
}

export function isLost(context: Context): context is LostRequest {
  return typeof context === "object" && "isRefused" in context;
}

/** Makes the response of a {@link LostRequest} tell its caller to roll back. */
export function noteRefusal(context: Context): void {
  if (isLost(context)) context.isRefused = true;
}

function isAttempt(context: Context): context is Attempt {
  return typeof context === "object" && "hasFailed" in context;
}

export function runIn<T>(context: Context, work: () => T): T {
  return storage.run(context, work);
}

/** Awaits the result inside the context, because ORMs start a query only when it is awaited. */
export function awaitIn<T>(context: Context, work: () => T): Promise<Awaited<T>> {
  return runIn(context, async (): Promise<Awaited<T>> => await work());
}

/** Returns a function that runs in `context` and under the current lock, whoever calls it. */
export function bound<A extends unknown[], R>(
  context: Context,
  callback: (...args: A) => R,
): (...args: A) => R {
  const lock = currentLock();
  return function (this: unknown, ...args) {
    return runUnder(lock, () => runIn(context, () => callback.apply(this, args)));
  };
}

/** Binds the callbacks among the arguments to the running task. */
export function boundToCaller(args: unknown[]): unknown[] {
  const context = currentContext();
  return args.map((arg) => (typeof arg === "function" ? bound(context, arg as () => void) : arg));
}

/** Returns the XID of the running task, or `undefined` outside a global transaction. */
export function currentXid(): string | undefined {
  return currentScope()?.xid;
}

/**
 * Runs `work`, and everything that it starts, outside any global transaction. Its writes
 * survive a rollback, and their commit waits for rows that are undecided.
 */
export function local<T>(work: () => T): Promise<Awaited<T>> {
  return awaitIn({ place: "local", enclosing: enclosingTransaction() }, work);
}

/**
 * Marks work that no request has started, such as that of a timer, a queue or a WebSocket. It runs
 * as in {@link local}, unless it has a context already. So inside a transaction, it joins that.
 */
export function job<T>(work: () => T): Promise<Awaited<T>> {
  return awaitIn(currentContext() ?? { place: "implied", enclosing: undefined }, work);
}

/** For an action's run. As a saga's step, it arrives outside the transaction that waits for it. */
export function localBeforeDecision<T>(work: () => T): Promise<Awaited<T>> {
  const enclosing = enclosingTransaction() ?? { isLate: false };
  return awaitIn({ place: "local", enclosing }, work);
}

/** Runs `work` without a context, so its writes are refused once the process has had an XID. */
export function withoutXid<T>(work: () => T): Promise<Awaited<T>> {
  return awaitIn({ place: "suspended", enclosing: enclosingTransaction() }, work);
}

/**
 * Makes the running transaction roll back, even if its work returns. In a called service, the
 * response becomes 424. The first reason counts.
 */
export function rollBackOnly(reason = "rollBackOnly was called"): void {
  const scope = inheritedScope();
  if (!scope) {
    throw new Error("rollBackOnly needs a global transaction, and this task is not in one");
  }
  scope.requestRollback(reason);
}

/**
 * Declares that the running request's writes are idempotent. If it then fails or is aborted, the
 * transaction goes on, and the caller may repeat it. Does nothing outside a request with an XID.
 */
export function safeToRepeat(): void {
  const scope = inheritedScope();
  if (scope?.origin === "request") scope.isSafeToRepeat = true;
}

/** Runs `work` as pending work of the current scope, if there is one. */
export function tracked<T>(what: string, work: () => T): T | Promise<Awaited<T>> {
  const end = currentWork()?.start(what);
  if (!end) return work();
  return (async (): Promise<Awaited<T>> => {
    try {
      return await work();
    } catch (error) {
      end(error);
      throw error;
    } finally {
      end();
    }
  })();
}
