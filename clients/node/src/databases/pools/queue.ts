// The rules of a pool gate: which transaction may take a connection next.
// clients/testing/gate-events.txt lists them, with the events that every package replays.

import type { Scope } from "../../context/scope.js";

/** About 250 ms. Answers are counted, because time in which nobody asked says nothing about locks. */
const ANSWERS_PER_STEP = 10;
const ENDS_BEFORE_LENDING_ALL = 2;
const IDLE_MS = 1000;
const STALL_MS = 2000;

/** One request for a connection, until that is back in the pool. */
export interface Checkout {
  readonly scope: Scope;
  /** Called when it no longer waits. */
  onPass?: () => void;
}

/** A transaction that is admitted or waits. */
export interface Member {
  readonly xid: string;
  /** Whether it came as a request from another service. */
  readonly isCalled: boolean;
  readonly scopes: Set<Scope>;
  readonly waiting: Set<Checkout>;
  readonly inUse: Set<Checkout>;
  /** Whether others wait for its locks, so that it always passes. */
  isHolder: boolean;
}

/** Does no I/O. XIDs all have the same length, so the lowest text is the oldest transaction. */
export class PoolQueue {
  readonly #size: number;
  /** The rest of the pool is the reserve, for holders and for requests without an XID. */
  readonly #base: number;
  readonly #clock: () => number;
  readonly #members = new Map<string, Member>();
  readonly #admitted = new Set<Member>();
  /** The members that have a waiting checkout, oldest first. */
  readonly #waiting: Member[] = [];
  #inUse = 0;
  #admittedCalls = 0;
  /**
   * Since the gate was last idle, or heard of a lock wait: the coordinator's answers, the admitted
   * transactions that have ended, and how many are admitted for each usable connection.
   */
  #calm = { answers: 0, ends: 0, growth: 1 };
  #needsSpare = false;
  #busyAt = 0;
  #stalledSince = 0;

  constructor(size: number, clock: () => number) {
    this.#size = size;
    this.#base = Math.max(1, size - Math.max(2, Math.floor(size / 5)));
    this.#clock = clock;
  }

  get waiting(): readonly Member[] {
    return this.#waiting;
  }

  get admitted(): readonly Member[] {
    return [...this.#admitted];
  }

  /** Returns whether the checkout has passed at once. */
  add(checkout: Checkout): boolean {
    this.#noteActivity();
    if (this.#waiting.length === 0) this.#stalledSince = this.#clock();
    const member = this.#memberOf(checkout.scope);
    if (member.waiting.size === 0) {
      const older = this.#waiting.findLastIndex(({ xid }) => xid < member.xid);
      this.#waiting.splice(older + 1, 0, member);
    }
    member.waiting.add(checkout);
    // A transaction that keeps its connection may be waiting for this checkout.
    const hasOwn = this.#admitted.size > this.#admittedCalls;
    this.#needsSpare ||= member.inUse.size > 0 || (member.isCalled && hasOwn);
    this.#advance();
    return member.inUse.has(checkout);
  }

  /** Forgets a checkout, whether it waits or has passed. This can be repeated. */
  remove(checkout: Checkout): void {
    this.#noteActivity();
    const member = this.#members.get(checkout.scope.xid);
    if (member) this.#forget(member, checkout);
    this.#advance();
  }

  /** The scope's waiters pass uncounted, because they can no longer write in the transaction. */
  endScope(scope: Scope): void {
    const member = this.#members.get(scope.xid);
    if (!member) return;
    this.#noteActivity();
    for (const checkout of [...member.inUse, ...member.waiting]) {
      if (checkout.scope === scope) this.#forget(member, checkout);
    }
    member.scopes.delete(scope);
    if (member.scopes.size === 0) this.#members.delete(member.xid);
    if (member.scopes.size === 0 && this.#admitted.delete(member)) {
      if (member.isCalled) this.#admittedCalls--;
      this.#calm.ends++;
    }
    this.#advance();
  }

  followAdvice(holders: readonly string[], isContended: boolean): void {
    for (const xid of holders) this.#makeHolder(this.#members.get(xid));
    if (isContended) {
      this.forgetCalm();
      this.#stalledSince = this.#clock();
    } else this.#calm.answers++;
    this.#advance();
    if (isContended || this.#waiting.length === 0) return;
    // The admitted transactions are busy elsewhere, as in a call to another service.
    if (this.#calm.answers % ANSWERS_PER_STEP === 0 && this.#isFull && this.#inUse < this.#usable) {
      this.#calm.growth *= 2;
      this.#advance();
    }
    // They may be waiting for a waiter, in a way that the coordinator cannot see.
    if (this.#clock() - this.#stalledSince >= STALL_MS) {
      this.#makeHolder(this.#admittedWaiters()[0] ?? this.#waiting[0]);
      this.#advance();
    }
  }

  /** Takes the reserve back. */
  forgetCalm(): void {
    this.#calm = { answers: 0, ends: 0, growth: 1 };
  }

  /** How many connections the transactions' first checkouts may occupy. */
  get #usable(): number {
    const steps = Math.floor(this.#calm.answers / ANSWERS_PER_STEP);
    // The first lock waits of a rush may not have been reported yet, but a rush ends slowly.
    const lendsAll = steps >= 2 && this.#calm.ends >= ENDS_BEFORE_LENDING_ALL && !this.#needsSpare;
    if (lendsAll) return this.#size;
    return steps > 0 ? this.#size - 1 : this.#base;
  }

  get #isFull(): boolean {
    return this.#admitted.size >= this.#usable * this.#calm.growth;
  }

  #memberOf(scope: Scope): Member {
    const member: Member = this.#members.get(scope.xid) ?? {
      xid: scope.xid,
      isCalled: scope.origin === "request",
      scopes: new Set(),
      waiting: new Set(),
      inUse: new Set(),
      isHolder: false,
    };
    this.#members.set(scope.xid, member);
    member.scopes.add(scope);
    return member;
  }

  #admittedWaiters(): Member[] {
    const members = this.admitted.filter(({ waiting }) => waiting.size > 0);
    return members.sort((a, b) => (a.xid < b.xid ? -1 : 1));
  }

  #advance(): void {
    if (this.#waiting.length === 0) return;
    for (const member of this.#admittedWaiters()) this.#serve(member);
    while (this.#waiting[0] && !this.#isFull && this.#inUse < this.#usable)
      this.#serve(this.#waiting[0]);
    const call = this.#admittedCalls === 0 && this.#waiting.find(({ isCalled }) => isCalled);
    if (call) this.#serve(call);
  }

  #mayPass(member: Member): boolean {
    if (member.isHolder) return true;
    const isAdmitted = this.#admitted.has(member);
    // Unless one call can always get in, two services that call each other while they keep their
    // connections would advance only when their gates stall.
    const isOnlyCall = member.isCalled && this.#admittedCalls === Number(isAdmitted);
    if (member.inUse.size > 0 || isOnlyCall)
      return this.#inUse < Math.max(this.#size - 1, Math.min(this.#size, this.#usable + 1));
    return this.#inUse < this.#usable && (isAdmitted || !this.#isFull);
  }

  #serve(member: Member): void {
    for (const checkout of member.waiting) {
      if (!this.#mayPass(member)) return;
      this.#admit(member);
      member.inUse.add(checkout);
      this.#inUse++;
      this.#stalledSince = this.#clock();
      this.#endWait(member, checkout);
    }
  }

  #admit(member: Member): void {
    if (member.isCalled && !this.#admitted.has(member)) this.#admittedCalls++;
    this.#admitted.add(member);
  }

  #forget(member: Member, checkout: Checkout): void {
    if (member.inUse.delete(checkout)) this.#inUse--;
    else this.#endWait(member, checkout);
  }

  #endWait(member: Member, checkout: Checkout): void {
    if (!member.waiting.delete(checkout)) return;
    if (member.waiting.size === 0) this.#waiting.splice(this.#waiting.indexOf(member), 1);
    checkout.onPass?.();
  }

  /** A holder's scope may have ended during the report. */
  #makeHolder(member: Member | undefined): void {
    if (!member) return;
    member.isHolder = true;
    this.#admit(member);
  }

  /** Precedes a change. A rush that comes after a pause must find the whole reserve. */
  #noteActivity(): void {
    const isBusy = Math.max(this.#inUse, this.#admitted.size) > this.#base;
    if (isBusy || this.#waiting.length > 0) this.#busyAt = this.#clock();
    else if (this.#clock() - this.#busyAt >= IDLE_MS) this.forgetCalm();
  }
}
