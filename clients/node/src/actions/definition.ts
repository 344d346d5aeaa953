// What an action is, and how its handlers run, whoever asks for them.

import { local, localBeforeDecision } from "../context/current.js";
import { ActionError, messageOf } from "../context/errors.js";
import { quoted } from "../context/xid.js";
import { checkDuration, checkOptions } from "../coordinator/client.js";
import { isPlainObject, toJson } from "../coordinator/json.js";
import type { LocalTransaction } from "../databases/local-transaction.js";
import { fence, type Handler } from "./fence.js";

const NAME = /^(?!.*\.\.)[A-Za-z0-9][A-Za-z0-9._-]{0,99}$/;
const MAX_BYTES = { input: 65_536, result: 16_384 };
const DEFAULT_TIMEOUT_MS = 30_000;
const OPTIONS = ["run", "confirm", "cancel", "timeoutMs"];

/** One call of an action, as its handlers see it. */
export interface Call<Result = unknown> {
  readonly xid: string;
  readonly branch: number;
  /** The same in all three handlers, and unique to this call. Give it to a provider. */
  readonly key: string;
  /** What `run` returned. `cancel` does not always know it. */
  readonly result: Result;
  /** For a step of a saga, the results of the earlier steps by name. */
  readonly results: Readonly<Record<string, unknown>>;
  /**
   * Await this first in the handler's own local transaction. False means that there is nothing to
   * do: the request is a duplicate, or the `run` to cancel never committed.
   */
  fence(local: LocalTransaction): Promise<boolean>;
}

/** The input and the result are JSON. All handlers run inside `local`. */
export interface ActionHandlers<Input, Result> {
  run(call: Call<undefined>, input: Input): Result | PromiseLike<Result>;
  /** Runs after the commit, until it succeeds. */
  confirm?(call: Call<Result>, input: Input): unknown;
  /** Runs after a rollback, until it succeeds, and also if `run` failed or never started. */
  cancel(call: Call<Result | undefined>, input: Input): unknown;
  /** How long a cancel waits for `run`, which it does not interrupt. Defaults to 30 s. */
  readonly timeoutMs?: number;
}

/** What a handler is asked to do. */
export interface Invocation {
  readonly xid: string;
  readonly branch: number;
  readonly input: unknown;
  readonly result?: unknown;
  readonly results?: Readonly<Record<string, unknown>>;
}

export class Definition {
  readonly confirms: boolean;
  readonly timeoutMs: number;
  readonly #handlers: ActionHandlers<unknown, unknown>;

  constructor(
    readonly name: string,
    handlers: ActionHandlers<unknown, unknown>,
  ) {
    checkActionName(name);
    // An instance of a class has fields of its own.
    if (isPlainObject(handlers))
      checkOptions(`the action "${name}"`, Object.keys(handlers), OPTIONS);
    this.#handlers = handlers;
    this.confirms = "confirm" in (Object(handlers) as object) && handlers.confirm !== undefined;
    for (const handler of ["run", "cancel", ...(this.confirms ? ["confirm"] : [])]) {
      const given = (Object(handlers) as Record<string, unknown>)[handler];
      if (typeof given !== "function" || given.length > 2) {
        throw new TypeError(
          `the action "${name}" needs ${handler} as a function of (call, input); ` +
            "pass several values as one object",
        );
      }
    }
    this.timeoutMs = handlers.timeoutMs ?? DEFAULT_TIMEOUT_MS;
    checkDuration("timeoutMs", this.timeoutMs);
  }

  async invoke(handler: Handler, invocation: Invocation): Promise<unknown> {
    const { xid, branch, input, result, results = {} } = invocation;
    const { name, confirms } = this;
    const entry = { xid, branch, name, confirms, handler, startedAt: performance.now() };
    const key = `${xid}-${String(branch)}`;
    const call: Call = { xid, branch, key, result, results, fence: (tx) => fence(tx, entry) };
    const enter = handler === "run" ? localBeforeDecision : local;
    const value = await enter(() => this.#handlers[handler]?.(call as Call<undefined>, input));
    // `cancel: () => fetch(…)` resolves whatever the provider says.
    const { ok, status, text } = Object(value) as Partial<Response>;
    if (ok === false && typeof text === "function") {
      throw new Error(`its ${handler} returned a response with status ${String(status)}`);
    }
    return value;
  }
}

export function checkActionName(name: unknown): void {
  if (typeof name === "string" && NAME.test(name)) return;
  throw new TypeError(
    `${quoted(name)} is not an action's name; use up to 100 letters, digits, dots, dashes and ` +
      'underscores, as in "card.charge"',
  );
}

/** Returns the JSON of an action's input or result. */
export function encode(name: string, part: "input" | "result", value: unknown): string {
  try {
    return toJson(value ?? null, MAX_BYTES[part]);
  } catch (error) {
    throw new ActionError(`the ${part} of the action "${name}" is unusable: ${messageOf(error)}`);
  }
}

/** Checks the address of a service's actions, and returns it without a trailing slash. */
export function baseUrlOf(url: unknown): string {
  const text = url instanceof URL ? url.href : url;
  if (typeof text === "string" && /^https?:\/\/[^/@?#\s]+[^?#\s]*$/.test(text)) {
    if (URL.canParse(text) && !new URL(text).username) return text.replace(/\/+$/, "");
  }
  throw new TypeError(
    "the URL of the actions is invalid; pass the one at which the coordinator reaches their " +
      "handler, such as https://orders.internal/accede, without a query or credentials",
  );
}
