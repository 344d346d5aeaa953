import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";

import { DEFAULT_TIMEOUT_MS } from "./calls.js";
import { runIn } from "./context.js";
import { AccedeError } from "./errors.js";
import { reportPool } from "./pool-report.js";
import type { Scope } from "./scope.js";

const REPORT_MS = 25;
const GROWTH_MS = 250;
const STALL_MS = 2000;
const LONGEST_TIMER_MS = 2 ** 31 - 1;

/** Counts one connection as in use, until it is called. Further calls do nothing. */
export type Permit = () => void;

interface Waiter {
  readonly scope: Scope;
  /** Without a permit, the checkout goes on uncounted. */
  readonly pass: (permit?: Permit) => void;
}

/** A transaction that is admitted or waits. */
interface Member {
  readonly xid: string;
  readonly scopes: Set<Scope>;
  readonly permits: Map<Permit, Scope>;
  readonly waiters: Set<Waiter>;
  /** Whether others wait for its locks, so that it always passes. */
  isHolder: boolean;
}

/**
 * Admits fewer transactions to a pool than that has connections. A transaction that waits for a
 * lock occupies a connection, so the waiters could otherwise leave none for the lock's holder.
 */
export class PoolGate {
  readonly #name: string;
  readonly #size: number;
  /** The connections that are not kept in reserve. */
  readonly #base: number;
  /** How many transactions may be admitted. */
  #limit: number;
  readonly #members = new Map<string, Member>();
  readonly #admitted = new Set<Member>();
  /** The members that wait to be admitted, oldest first. */
  readonly #queue: Member[] = [];
  #inUse = 0;
  #waiting = 0;
  #isReporting = false;
  /** When a checkout last passed, or a lock wait explained why none did. */
  #progressAt = 0;

  constructor(kind: string, size: number) {
    this.#name = `${kind} of process ${String(process.pid)} on ${hostname()}`;
    this.#size = size;
    this.#limit = this.#base = Math.max(1, size - Math.max(2, Math.floor(size / 5)));
  }

  /** Precedes a checkout in a scope that has not ended. Returns a promise only if it must wait. */
  enter(scope: Scope, signal?: AbortSignal): Permit | Promise<Permit | undefined> {
    const member = this.#memberOf(scope);
    return this.#mayPass(member) ? this.#grant(member, scope) : this.#wait(member, scope, signal);
  }

  #memberOf(scope: Scope): Member {
    const { xid } = scope;
    const member: Member = this.#members.get(xid) ?? {
      xid,
      scopes: new Set(),
      permits: new Map(),
      waiters: new Set(),
      isHolder: false,
    };
    this.#members.set(xid, member);
    if (!member.scopes.has(scope)) scope.onEnd(this.#leave.bind(this, member, scope));
    member.scopes.add(scope);
    return member;
  }

  #mayPass(member: Member): boolean {
    if (member.isHolder) return true;
    if (!this.#admitted.has(member) && this.#admitted.size >= this.#limit) return false;
    return this.#inUse < (member.permits.size === 0 ? this.#base : this.#size - 1);
  }

  #grant(member: Member, scope: Scope): Permit {
    const permit = (): void => {
      if (!member.permits.delete(permit)) return;
      this.#inUse--;
      this.#serveAll();
    };
    if (!this.#admitted.has(member)) this.#dequeue(member);
    this.#admitted.add(member);
    member.permits.set(permit, scope);
    this.#inUse++;
    this.#progressAt = performance.now();
    return permit;
  }

  #wait(member: Member, scope: Scope, signal?: AbortSignal): Promise<Permit | undefined> {
    return new Promise((resolve, reject) => {
      const pass: Waiter["pass"] = (permit) => {
        if (!member.waiters.delete(waiter)) return;
        clearTimeout(timer);
        this.#waiting--;
        if (member.waiters.size === 0 && !this.#admitted.has(member)) this.#dequeue(member);
        resolve(permit);
      };
      const fail = (how: string, code?: string): void => {
        reject(Object.assign(this.#failure(member, how), code && { code }));
        pass();
      };
      const waiter = { scope, pass };
      const leftMs = scope.deadline ? scope.deadline - performance.now() : DEFAULT_TIMEOUT_MS;
      const timer = setTimeout(fail, Math.min(Math.max(1, leftMs), LONGEST_TIMER_MS), "timed out");
      // With the SQLSTATE that a driver gives to a canceled wait for its own pool.
      signal?.addEventListener("abort", fail.bind(undefined, "was canceled", "57014"));
      if (member.waiters.size === 0 && !this.#admitted.has(member)) {
        this.#queue.splice(this.#queue.findLastIndex(({ xid }) => xid < member.xid) + 1, 0, member);
      }
      member.waiters.add(waiter);
      this.#waiting++;
      if (!this.#isReporting) void runIn(undefined, () => this.#reportWhileWaiting());
    });
  }

  #failure({ xid }: Member, how: string): AccedeError {
    return new AccedeError(
      `the wait of transaction ${xid} for one of the ${String(this.#size)} connections of ` +
        `${this.#name} ${how}; run \`accede tx why ${xid}\`, and shorten the transactions or ` +
        "enlarge the pool",
    );
  }

  #dequeue(member: Member): void {
    const index = this.#queue.indexOf(member);
    if (index >= 0) this.#queue.splice(index, 1);
  }

  #leave(member: Member, scope: Scope): void {
    // These are now leaked tasks, which may still read.
    for (const waiter of member.waiters) if (waiter.scope === scope) waiter.pass();
    for (const [permit, owner] of member.permits) if (owner === scope) permit();
    member.scopes.delete(scope);
    if (member.scopes.size > 0) return;
    this.#members.delete(member.xid);
    this.#admitted.delete(member);
    if (this.#members.size === 0) this.#limit = this.#base;
    this.#serveAll();
  }

  #admittedWaiters(): Member[] {
    const members = [...this.#admitted].filter(({ waiters }) => waiters.size > 0);
    return members.sort((a, b) => (a.xid < b.xid ? -1 : 1));
  }

  #serveAll(): void {
    if (this.#waiting === 0) return;
    for (const member of this.#admittedWaiters()) this.#serve(member);
    while (this.#queue[0] && this.#mayPass(this.#queue[0])) this.#serve(this.#queue[0]);
  }

  #serve(member: Member): void {
    for (const { scope, pass } of member.waiters) {
      if (!this.#mayPass(member)) return;
      pass(this.#grant(member, scope));
    }
  }

  #promote(member: Member | undefined): void {
    if (!member) return;
    member.isHolder = true;
    this.#serve(member);
  }

  async #reportWhileWaiting(): Promise<void> {
    this.#isReporting = true;
    let calmSince = (this.#progressAt = performance.now());
    for (;;) {
      await sleep(REPORT_MS);
      const waiting = [...this.#admittedWaiters(), ...this.#queue];
      const [scope] = waiting[0]?.scopes ?? [];
      if (!scope) break;
      const report = { pool: this.#name, size: this.#size, waiting, admitted: [...this.#admitted] };
      const { holders, isContended } = await reportPool(scope.calls, report);
      for (const xid of holders) this.#promote(this.#members.get(xid));
      const now = performance.now();
      if (isContended) {
        this.#limit = this.#base;
        calmSince = this.#progressAt = now;
      } else if (now - calmSince >= GROWTH_MS) {
        calmSince = now;
        // The admitted transactions are busy elsewhere, perhaps in a service that waits for this one.
        if (this.#inUse <= this.#base / 2 && this.#admitted.size >= this.#limit) this.#limit *= 2;
        this.#serveAll();
      }
      // No lock explains the standstill, so the gate itself may be its cause.
      if (now - this.#progressAt >= STALL_MS)
        this.#promote(this.#admittedWaiters()[0] ?? this.#queue[0]);
    }
    this.#isReporting = false;
  }
}
