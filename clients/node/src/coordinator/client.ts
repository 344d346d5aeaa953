import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

import type { Calls, Json, Patience } from "../context/coordinator-calls.js";
import { currentLock } from "../context/current.js";
import {
  BeginError,
  messageOf,
  OutcomeUnknownError,
  RolledBackError,
  warn,
} from "../context/errors.js";
import { Outcome, type State } from "../context/outcome.js";
import { fromDecimal, toDecimal } from "../context/xid.js";
import { toBase64 } from "./json.js";
import { currentOverrides } from "./overrides.js";
import { learnKey } from "./proofs.js";
import { type CoordinatorOptions, Settings } from "./settings.js";
import { Transport } from "./transport.js";

const MAX_DURATION_MS = 24 * 60 * 60 * 1000;
const MAX_NAME_BYTES = 128;
const MAX_REASON_BYTES = 512;
const RETRY_MS = 5000;
/** Long enough for a restart of the coordinator or a change of leader. */
const COMMIT_RETRY_MS = 30_000;
const FIRST_POLL_MS = 2;
const LONGEST_POLL_MS = 200;
export const DEFAULT_TIMEOUT_MS = 60_000;

export class HttpCalls implements Calls {
  readonly #transport: Transport;
  readonly #retryForMs: number | undefined;

  constructor(options: CoordinatorOptions) {
    this.#transport = new Transport(new Settings(options));
    this.#retryForMs = options.retryForMs;
    checkDuration("retryForMs", this.#retryForMs ?? RETRY_MS);
  }

  call<T>(
    method: string,
    request: Json | (() => Json),
    read: (response: Json) => T,
    { forMs = this.#retryForMs ?? RETRY_MS, longerMs = 0, blocksMs }: Patience = {},
  ): Promise<T> {
    return this.#transport.call(method, request, forMs + longerMs, read, blocksMs);
  }

  async begin(name: string, timeoutMs: number): Promise<string> {
    const lock = currentLock();
    try {
      lock?.signal.throwIfAborted();
      if (lock?.isReleased) {
        throw new Error(
          `this task has outlived the lock "${lock.name}"; await it there, or start it outside`,
        );
      }
      // If a response is lost, the retry leaves an empty transaction behind, which times out.
      const request = { name, timeout_ms: Math.ceil(timeoutMs), require_proof: true };
      if (lock) return await this.call("Locks/Begin", { ...request, lock: lock.id }, readBegun);
      return await this.call("Transactions/Begin", request, readBegun);
    } catch (cause) {
      const message = `cannot begin transaction ${JSON.stringify(name)}: ${messageOf(cause)}`;
      throw new BeginError(message, { cause });
    }
  }

  async commit(xid: string, result?: string): Promise<State> {
    const method = result === undefined ? "Transactions/Commit" : "Keys/Commit";
    const request = { xid: toDecimal(xid), result: result && toBase64(result) };
    const forMs = this.#retryForMs ?? COMMIT_RETRY_MS;
    try {
      return await this.#transport.call(method, request, forMs, (response) => {
        const state = stateOf(xid, response);
        if (state.outcome === Outcome.ACTIVE)
          throw new Error("the coordinator has not decided yet");
        return state;
      });
    } catch (error) {
      throw new OutcomeUnknownError(xid, error);
    }
  }

  rollBack(xid: string, reason: unknown, patience?: Patience): Promise<State> {
    const request = { xid: toDecimal(xid), reason: lineOf(reason) };
    const read = (response: Json): State => stateOf(xid, response);
    return this.call("Transactions/RollBack", request, read, patience);
  }

  async tryRollBack(xid: string, reason: unknown): Promise<State | undefined> {
    const complain = (problem: string): void => {
      warn(`cannot roll back transaction ${xid}: ${problem}`);
    };
    try {
      const state = await this.rollBack(xid, reason);
      if (state.outcome === Outcome.COMMITTED) complain("someone else has committed it");
      return state;
    } catch (failure) {
      complain(`${messageOf(failure)}. If undecided, it rolls back at its timeout`);
      return undefined;
    }
  }

  state(xid: string, patience?: Patience): Promise<State> {
    const read = (response: Json): State => stateOf(xid, response);
    return this.call("Transactions/GetOutcome", { xid: toDecimal(xid) }, read, patience);
  }

  async awaitUndo({ xid, outcome, status }: State, forMs: number): Promise<boolean> {
    if (outcome !== Outcome.ROLLED_BACK || forMs === 0) return status === "STATUS_ROLLED_BACK";
    const deadline = performance.now() + forMs;
    let pause = FIRST_POLL_MS;
    while (status !== "STATUS_ROLLED_BACK") {
      const left = deadline - performance.now() - pause;
      if (status === "STATUS_STUCK" || left <= 0) {
        const how = status === "STATUS_STUCK" ? "is stuck" : "has not finished yet";
        warn(`the undo of transaction ${xid} ${how}; run \`accede tx why ${xid}\``);
        return false;
      }
      await sleep(pause);
      pause = Math.min(2 * pause, LONGEST_POLL_MS);
      status = (await this.state(xid, { forMs: left }).catch(() => undefined))?.status;
    }
    return true;
  }
}

// Created at its first use, so that a `.env` file can be loaded after this module.
let fromEnvironment: Calls | undefined;

export function defaultCalls(): Calls {
  return currentOverrides()?.calls ?? (fromEnvironment ??= new HttpCalls({}));
}

/** Lets the coordinator recognize a retry. */
export function newRequestId(): Json {
  return { client: String(randomBytes(8).readBigUInt64BE() | 1n), sequence: "1" };
}

export function rolledBackError({ xid, reason, isRetryable }: State): RolledBackError {
  const { code = "CODE_UNSPECIFIED", detail = "" } = reason;
  return new RolledBackError(xid, code, detail, isRetryable);
}

export function checkDuration(option: string, ms: number, least = 1): void {
  if (!(Number.isFinite(ms) && ms >= least && ms <= MAX_DURATION_MS)) {
    throw new RangeError(
      `${option} is ${String(ms)}; use milliseconds from ${String(least)} up to 24 hours`,
    );
  }
}

/** Plain JavaScript has no compiler to notice `commit` in place of `confirm`. */
export function checkOptions(
  what: string,
  given: readonly string[],
  known: readonly string[],
): void {
  const unknown = given.find((name) => !known.includes(name));
  if (unknown === undefined) return;
  throw new TypeError(`${what} has no option "${unknown}"; it takes ${known.join(", ")}`);
}

export function checkName(name: unknown, of = "transaction"): void {
  const isText = typeof name === "string" && /^\P{Cc}+$/u.test(name);
  if (!isText || Buffer.byteLength(name) > MAX_NAME_BYTES) {
    throw new TypeError(`a ${of}'s name must be one line of 1 to ${String(MAX_NAME_BYTES)} bytes`);
  }
}

function readBegun(response: Json): string {
  if (typeof response.xid !== "string") throw new Error("the response has no XID");
  learnKey(response);
  return fromDecimal(response.xid);
}

const OUTCOMES = new Map<unknown, Outcome>([
  ["DECISION_COMMIT", Outcome.COMMITTED],
  ["DECISION_ROLL_BACK", Outcome.ROLLED_BACK],
  ["DECISION_UNSPECIFIED", Outcome.ACTIVE],
]);

export function stateOf(xid: string, { decision, status, reason, hidden, retryable }: Json): State {
  const outcome = OUTCOMES.get(decision);
  if (!outcome) throw new Error("the response is not an outcome");
  const [isHidden, isRetryable] = [hidden === true, retryable === true];
  return { xid, outcome, status, isHidden, isRetryable, reason: reason ?? {} };
}

/** One line of valid UTF-8 within the limit, or the coordinator would refuse the rollback. */
function lineOf(reason: unknown): string {
  const line = messageOf(reason).replace(/[\s\p{Cc}]+/gu, " ");
  const bytes = Buffer.alloc(MAX_REASON_BYTES);
  return bytes.toString("utf8", 0, bytes.write(line.trim()));
}
