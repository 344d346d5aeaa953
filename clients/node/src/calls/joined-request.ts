import { messageOf, warn } from "../context/errors.js";
import { Outcome } from "../context/outcome.js";
import type { Scope } from "../context/scope.js";
import { defaultCalls } from "../coordinator/client.js";
import { runWatched } from "./handler-promise.js";
import {
  CALL_HEADER,
  type HeaderReader,
  JOINED_HEADER,
  onwardCallId,
  redirectsToGet,
  RETRYABLE_HEADER,
  valuesOf,
  WRITTEN_HEADER,
} from "./headers.js";
import { CallPermit } from "./permit.js";

const LONGEST_HOLD_MS = 30_000;
/** A response waits for this, so each member of the cluster gets one short try. */
const ONE_TRY = { forMs: 0, blocksMs: 3000 };

/** A `failure` is an error that transports retry, such as a 5xx or 429. */
export type Ending = "success" | "error" | "failure";

/** Why a request's transaction must roll back. */
export interface Objection {
  readonly reason: string;
  /** Whether 424 or ABORTED must replace the response. Otherwise it is only marked. */
  readonly replacesResponse: boolean;
  /** Whether the application could know of the failure, so that its body may explain it. */
  readonly keepsBody?: boolean;
}

/**
 * Decides what the end of a request under an XID means for its transaction, for HTTP and gRPC.
 *
 * A transport may hide a failed attempt from its caller, and the writes of both attempts would then
 * commit. So a request that fails after a write tells the coordinator itself, before it responds.
 */
export class JoinedRequest {
  #isAborted = false;
  #hasFailed = false;
  #rollback: Promise<boolean> | undefined;
  #permit: CallPermit | undefined;
  /** The wait for the permit of a GET that has written. */
  #starting: Promise<void> | undefined;
  /** The message of an error that a handler has thrown after a write. */
  #exception: string | undefined;
  #hasEnded = false;
  #runningHandlers = 0;

  constructor(
    readonly scope: Scope,
    /** The method and the path, for messages. */
    readonly name: string,
    /** False for a method such as GET. */
    readonly mayWrite: boolean = true,
  ) {}

  /** What every response tells the caller. */
  get headers(): Record<string, string> {
    const { xid, hasWritten, callId, isRetryable } = this.scope;
    const counts = this.#hasFailed ? this.#mustNotBeRepeated : hasWritten;
    const echo = callId === undefined ? undefined : { [CALL_HEADER]: callId };
    const advice = isRetryable ? { [RETRYABLE_HEADER]: "1" } : undefined;
    return { [JOINED_HEADER]: xid, [WRITTEN_HEADER]: counts ? "1" : "0", ...echo, ...advice };
  }

  /**
   * Precedes the handler of a request that may write. Returns a promise only if the request has a
   * call id. If that resolves to false, the scope is rollback-only, and the handler must not run.
   */
  start(target: string): Promise<boolean> | undefined {
    const { xid, callId } = this.scope;
    if (callId === undefined) return undefined;
    this.#permit = new CallPermit(xid, callId, target);
    return this.#permit.acquire().then((refusal) => {
      if (refusal === undefined) return true;
      const reason = `${this.name} did not run: ${refusal}`;
      warn(`in transaction ${xid}, ${reason}`);
      this.scope.markRollbackOnly(reason);
      // An earlier attempt may have written, so the caller must not count as having only read.
      this.scope.noteWrite();
      return false;
    });
  }

  /** For a method such as GET, which costs no round trip as long as it only reads. */
  startAtFirstWrite(): void {
    const { scope, name } = this;
    const { xid, callId } = scope;
    if (callId === undefined) return;
    scope.onWrite = () => {
      if (this.#permit || this.#hasEnded || scope.isSafeToRepeat) return;
      this.#permit = new CallPermit(xid, callId, name);
      this.#starting = this.#permit.acquire().then((refusal) => {
        if (refusal === undefined) return;
        const reason = `${name} wrote, but ${refusal}${this.#hint}`;
        warn(`in transaction ${xid}, ${reason}`);
        scope.failLate(reason);
      });
    };
  }

  /** Takes a handler's error, which an error handler may yet turn into a success. */
  noteException(error: unknown): void {
    if (this.scope.hasWritten) this.#exception ??= messageOf(error);
  }

  /** Runs a handler. A timeout may have responded while the handler goes on to write. */
  track(handler: () => unknown, onRejected?: (error: unknown) => void): unknown {
    if (!this.#permit && !onRejected) return handler();
    return runWatched(handler, {
      onPending: () => this.#runningHandlers++,
      onRejected,
      onSettled: () => {
        this.#runningHandlers--;
        this.#releaseIfRepeatable();
      },
    });
  }

  /** Takes the application's response, which may be that of a service that it passed the request to. */
  notePassedOn(header: HeaderReader): void {
    const { callId } = this.scope;
    if (callId === undefined || !valuesOf(header(WRITTEN_HEADER)).includes("1")) return;
    if (valuesOf(header(CALL_HEADER)).includes(onwardCallId(callId))) this.scope.noteWrite();
  }

  /** The application has completed its response, or has broken it off. */
  end(): void {
    this.#hasEnded = true;
    this.#releaseIfRepeatable();
  }

  /** Waits for the work and finishes the scope. What feeds a stream cannot end before it does. */
  async finish(status: number, ending: Ending, isStream = false): Promise<Objection | undefined> {
    const { scope } = this;
    const until = Math.min(scope.deadline ?? Infinity, performance.now() + LONGEST_HOLD_MS);
    const pending = await scope.work.closeWhenDone(until, isStream);
    scope.end();
    if (pending !== undefined) scope.failLate(pending);
    // A handler goes on when its caller leaves, and may have written since.
    if (this.#isAborted) await this.abort();
    // A call that may have written counts only now, because its response could have denied that.
    if (scope.hasWritten) scope.onWrite?.();
    if (this.#starting) await this.#starting;

    this.#hasFailed = ending !== "success";
    let replacesResponse = !this.#hasFailed;
    if (!this.#hasFailed) await this.#checkSuccess(status);
    else if (this.#mustNotBeRepeated || pending !== undefined) {
      const problem = `${this.name} wrote, and then responded with ${String(status)}${this.#hint}`;
      const advice = `${problem}. A caller may allow that status, so check before you write`;
      const isDoomed = ending === "failure" || scope.rollbackReason !== undefined;
      replacesResponse = !(await this.#rollBack(isDoomed ? problem : advice));
    }
    if (!isStream) this.end();
    const reason = scope.rollbackReason;
    const keepsBody = this.#hasFailed || !scope.hasFailedLate;
    return reason === undefined ? undefined : { reason, replacesResponse, keepsBody };
  }

  /** For a request whose caller gets no complete response. Returns a promise if it rolls back. */
  abort(): Promise<unknown> | undefined {
    this.#isAborted = true;
    if (!this.#mustNotBeRepeated) return undefined;
    return this.#rollBack(`${this.name} wrote, and was then aborted${this.#hint}`);
  }

  refusalOf({ reason }: Objection): string {
    return `transaction ${this.scope.xid} must roll back: ${reason}`;
  }

  /** Makes the scope rollback-only if a status below 400 hides a failure. */
  async #checkSuccess(status: number): Promise<void> {
    const { scope, name } = this;
    if (this.#exception !== undefined && status < 300 && this.#mustNotBeRepeated) {
      await this.#rollBack(
        `${name} wrote and then threw (${this.#exception}), and an error handler responded with ` +
          `${String(status)}. Only a part of its work may be done, so check before you write${this.#hint}`,
      );
    }
    scope.checkConflict();
    if (!this.mayWrite || !redirectsToGet(status) || scope.hasWritten) return;
    scope.failLate(
      `${name} was redirected with ${String(status)} before it did anything, as to a login page; ` +
        "authenticate the call, use the final URL, or respond with 2xx",
    );
  }

  #releaseIfRepeatable(): void {
    const { hasWritten, isFinished, isSafeToRepeat, rollbackReason, work } = this.scope;
    if (!this.#hasEnded || this.#runningHandlers > 0 || rollbackReason !== undefined) return;
    if (isSafeToRepeat || (isFinished && !hasWritten && !work.mayHoldLocks)) this.#permit?.release();
  }

  get #mustNotBeRepeated(): boolean {
    const { hasWritten, isSafeToRepeat, rollbackReason } = this.scope;
    return hasWritten && (!isSafeToRepeat || rollbackReason !== undefined);
  }

  get #hint(): string {
    const isMarked = this.scope.rollbackReason !== undefined;
    return isMarked ? "" : "; if its writes are idempotent, call safeToRepeat";
  }

  /** Resolves to whether the coordinator has confirmed it. */
  #rollBack(reason: string): Promise<boolean> {
    this.#rollback ??= this.#tellCoordinator(reason);
    this.scope.markRollbackOnly(reason);
    return this.#rollback;
  }

  async #tellCoordinator(reason: string): Promise<boolean> {
    const { xid } = this.scope;
    try {
      const { outcome } = await defaultCalls().rollBack(xid, reason, ONE_TRY);
      if (outcome !== Outcome.ROLLED_BACK) throw new Error(`it is ${outcome}`);
      return true;
    } catch (error) {
      warn(
        `${reason}, but transaction ${xid} cannot be rolled back from here, so its caller must ` +
          `not retry: ${messageOf(error)}; check ACCEDE_COORDINATOR and the client's credentials`,
      );
      return false;
    }
  }
}
