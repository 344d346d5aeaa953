import type { Calls, Json } from "../context/coordinator-calls.js";
import { currentLock, currentScope, type EnclosingLock, runUnder } from "../context/current.js";
import {
  AccedeError,
  LockLostError,
  LockTimeoutError,
  messageOf,
  warn,
} from "../context/errors.js";
import { checkDuration, checkName, checkOptions } from "../coordinator/client.js";
import { Refused } from "../coordinator/transport.js";

const DEFAULT_WAIT_MS = 10_000;
const DEFAULT_TERM_MS = 30_000;
/** The coordinator's limit. A longer wait rejoins the queue. */
const MAX_WAIT_MS = 600_000;
const RENEWALS_PER_TERM = 3;
const BUSY = new Set<unknown>(["LOCK_WAIT_TIMED_OUT", "DEADLOCK"]);
const GONE = new Set<unknown>(["ALREADY_DECIDED", "FORGOTTEN", "NOT_BEGUN"]);

export interface LockOptions {
  /** How long to wait for other holders. Defaults to 10 s; 0 does not wait. */
  readonly waitMs?: number;
  /** How long the lock outlives a process that has stopped renewing it. Defaults to 30 s. */
  readonly termMs?: number;
  /** Allows other shared holders. */
  readonly shared?: boolean;
  /** Allows this many holders at once. */
  readonly permits?: number;
}

export interface HeldLock {
  /** The fencing token, which is greater than that of every earlier holder. */
  readonly token: bigint;
  /** Aborts with a `LockLostError` once the lock is lost. */
  readonly signal: AbortSignal;
}

export async function runLocked<T>(
  calls: Calls,
  name: string,
  work: (held: HeldLock) => T,
  options: LockOptions = {},
): Promise<Awaited<T>> {
  const { waitMs = DEFAULT_WAIT_MS, termMs = DEFAULT_TERM_MS } = options;
  const { shared = false, permits = 0 } = options;
  if (typeof work !== "function") {
    throw new TypeError("the work must be a function: lock(name, async (held) => …, options)");
  }
  checkName(name, "lock");
  checkOptions("a lock", Object.keys(options), ["waitMs", "termMs", "shared", "permits"]);
  checkDuration("waitMs", waitMs, 0);
  checkDuration("termMs", termMs);
  if (currentScope()?.isLate === false) {
    throw new AccedeError(
      `the lock "${name}" would be released before the global transaction is decided; ` +
        "take it outside the transaction",
    );
  }
  // A timer that a finished holder has set may take a lock of its own.
  let outer = currentLock();
  while (outer?.isReleased) outer = outer.outer;
  const askedAt = performance.now();
  const request = { name, term_ms: Math.ceil(termMs), shared, permits, under: outer?.id ?? "0" };
  const { id, token } = await take(calls, request, waitMs, outer);

  const held = new Holding(calls, name, id, termMs, outer);
  let result: Awaited<T>;
  try {
    await held.keep(askedAt);
    held.signal.throwIfAborted();
    result = await runUnder(held, async () => await work({ token, signal: held.signal }));
  } finally {
    await held.release();
  }
  held.signal.throwIfAborted();
  return result;
}

async function take(
  calls: Calls,
  request: Json & { name: string },
  waitMs: number,
  outer: EnclosingLock | undefined,
): Promise<{ id: string; token: bigint }> {
  const [until, turnMs] = [performance.now() + waitMs, Math.min(Math.ceil(waitMs), MAX_WAIT_MS)];
  // After a lost response, the retry waits for the lock that the first attempt may have taken.
  const body = (): Json => ({
    ...request,
    wait_ms: Math.min(turnMs, Math.max(0, Math.ceil(until - performance.now()))),
  });
  try {
    return await calls.call("Locks/Take", body, heldOf, { longerMs: turnMs, blocksMs: turnMs });
  } catch (cause) {
    const message = `cannot take the lock "${request.name}": ${messageOf(cause)}`;
    const refusal = cause instanceof Refused ? cause.refusal : undefined;
    if (refusal === "LOCK_WAIT_TIMED_OUT" && waitMs > turnMs) {
      return take(calls, request, Math.max(0, Math.ceil(until - performance.now())), outer);
    }
    if (BUSY.has(refusal)) throw new LockTimeoutError(message, { cause });
    throw new (outer && GONE.has(refusal) ? LockLostError : AccedeError)(message, { cause });
  }
}

function heldOf({ lock, token }: Json): { id: string; token: bigint } {
  if (typeof lock !== "string" || typeof token !== "string") {
    throw new Error("the response has no lock");
  }
  return { id: lock, token: BigInt(token) };
}

/** A lock from its grant to its release. */
class Holding implements EnclosingLock {
  isReleased = false;
  readonly #calls: Calls;
  readonly #termMs: number;
  readonly #loss = new AbortController();
  /** The term is counted from when its request was sent, so the coordinator's ends no earlier. */
  #expiresAt = Infinity;
  #timers: NodeJS.Timeout[] = [];
  readonly #followOuter = (): void => {
    this.#lose("the enclosing lock was lost");
  };

  constructor(
    calls: Calls,
    readonly name: string,
    readonly id: string,
    termMs: number,
    readonly outer: EnclosingLock | undefined,
  ) {
    this.#calls = calls;
    this.#termMs = termMs;
    if (outer?.signal.aborted) this.#followOuter();
    outer?.signal.addEventListener("abort", this.#followOuter);
  }

  get signal(): AbortSignal {
    return this.#loss.signal;
  }

  /** Starts the renewals. After a long wait, only a renewal tells how much of the term is left. */
  async keep(askedAt: number): Promise<void> {
    if (performance.now() - askedAt < this.#termMs / RENEWALS_PER_TERM) this.#startTerm(askedAt);
    else await this.#renew();
  }

  async release(): Promise<void> {
    // A blocked event loop runs no timer.
    if (performance.now() >= this.#expiresAt) this.#expire();
    this.isReleased = true;
    this.#clearTimers();
    this.outer?.signal.removeEventListener("abort", this.#followOuter);
    try {
      await this.#calls.call("Locks/Release", { lock: this.id }, () => undefined);
    } catch (error) {
      if (error instanceof Refused && GONE.has(error.refusal)) this.#lose(error.message);
      else warn(`the lock "${this.name}" stays held until its term ends: ${messageOf(error)}`);
    }
  }

  #startTerm(from: number): void {
    this.#clearTimers();
    if (this.isReleased || this.signal.aborted) return;
    this.#expiresAt = from + this.#termMs;
    const now = performance.now();
    const renewAt = from + this.#termMs / RENEWALS_PER_TERM;
    this.#timers = [
      setTimeout(() => void this.#renew(), Math.max(1, renewAt - now)),
      setTimeout(this.#expire.bind(this), Math.max(1, this.#expiresAt - now)),
    ];
  }

  async #renew(): Promise<void> {
    const sentAt = performance.now();
    const forMs = Math.max(1, Math.min(this.#expiresAt - sentAt, this.#termMs));
    try {
      await this.#calls.call("Locks/Renew", { lock: this.id }, heldOf, { forMs });
      this.#startTerm(sentAt);
    } catch (error) {
      if (!this.isReleased) this.#lose(`its renewal failed: ${messageOf(error)}`);
    }
  }

  #expire(): void {
    this.#lose("it was not renewed within its term");
  }

  #lose(why: string): void {
    this.#clearTimers();
    const message = `the lock "${this.name}" was lost, and another process may hold it: ${why}`;
    this.#loss.abort(new LockLostError(message));
  }

  #clearTimers(): void {
    for (const timer of this.#timers.splice(0)) clearTimeout(timer);
  }
}
