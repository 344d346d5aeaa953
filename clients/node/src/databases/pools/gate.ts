import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";

import type { Calls } from "../../context/coordinator-calls.js";
import { runIn } from "../../context/current.js";
import { AccedeError } from "../../context/errors.js";
import type { Scope } from "../../context/scope.js";
import { DEFAULT_TIMEOUT_MS } from "../../coordinator/client.js";
import { type Checkout, PoolQueue } from "./queue.js";
import { reportPool } from "./report.js";

const REPORT_MS = 25;
const LONGEST_TIMER_MS = 2 ** 31 - 1;

/** Counts one connection as in use, until it is called. Further calls do nothing. */
export type Permit = () => void;

/**
 * Admits fewer transactions to a pool than that has connections. A transaction that waits for a
 * lock occupies a connection, so the waiters could otherwise leave none for the lock's holder.
 */
export class PoolGate {
  readonly #name: string;
  readonly #size: number;
  readonly #queue: PoolQueue;
  readonly #scopes = new WeakSet<Scope>();
  /** The coordinator that was last asked, if a transaction of this service named it. */
  #adviser: Calls | undefined;
  #isReporting = false;

  constructor(kind: string, size: number) {
    this.#name = `${kind} of process ${String(process.pid)} on ${hostname()}`;
    this.#size = size;
    this.#queue = new PoolQueue(size, () => performance.now());
  }

  /** Precedes a checkout in a scope that has not ended. Returns a promise only if it must wait. */
  enter(scope: Scope, signal?: AbortSignal): Permit | Promise<Permit | undefined> {
    // One coordinator's answers say nothing about the locks of another's transactions.
    const isUnadvised = scope.calls && this.#adviser && scope.calls !== this.#adviser;
    if (isUnadvised && this.#queue.admitted.length === 0) this.#queue.forgetCalm();
    if (!this.#scopes.has(scope)) scope.onEnd(this.#queue.endScope.bind(this.#queue, scope));
    this.#scopes.add(scope);
    const checkout: Checkout = { scope };
    const permit = this.#queue.remove.bind(this.#queue, checkout);
    if (this.#queue.add(checkout)) return permit;

    return new Promise((resolve, reject) => {
      const fail = (how: string, code?: string): void => {
        reject(Object.assign(this.#failure(scope, how), code && { code }));
        permit();
      };
      // With the SQLSTATE that a driver gives to a canceled wait for its own pool.
      const cancel = fail.bind(undefined, "was canceled", "57014");
      const leftMs = scope.deadline ? scope.deadline - performance.now() : DEFAULT_TIMEOUT_MS;
      const timer = setTimeout(fail, Math.min(Math.max(1, leftMs), LONGEST_TIMER_MS), "timed out");
      signal?.addEventListener("abort", cancel);
      checkout.onPass = () => {
        clearTimeout(timer);
        signal?.removeEventListener("abort", cancel);
        resolve(permit);
      };
      if (!this.#isReporting) void runIn(undefined, () => this.#reportWhileWaiting());
    });
  }

  #failure({ xid }: Scope, how: string): AccedeError {
    return new AccedeError(
      `the wait of transaction ${xid} for one of the ${String(this.#size)} connections of ` +
        `${this.#name} ${how}; run \`accede tx why ${xid}\`, and shorten the transactions or ` +
        "enlarge the pool",
    );
  }

  async #reportWhileWaiting(): Promise<void> {
    this.#isReporting = true;
    for (;;) {
      await sleep(REPORT_MS);
      const { waiting, admitted } = this.#queue;
      const [scope] = waiting[0]?.scopes ?? [];
      if (!scope) break;
      this.#adviser = scope.calls;
      const report = { pool: this.#name, size: this.#size, waiting, admitted };
      const { holders, isContended } = await reportPool(scope.calls, report);
      this.#queue.followAdvice(holders, isContended);
    }
    this.#isReporting = false;
  }
}
