import { forbidRetry } from "../context/attempts.js";
import type { Calls, Json } from "../context/coordinator-calls.js";
import { currentScope } from "../context/current.js";
import { ActionError, messageOf, OutcomeUnknownError } from "../context/errors.js";
import { Outcome, type State, UNDO_WAIT_MS } from "../context/outcome.js";
import type { Scope } from "../context/scope.js";
import { quoted, toDecimal } from "../context/xid.js";
import {
  checkDuration,
  checkName,
  checkOptions,
  DEFAULT_TIMEOUT_MS,
  newRequestId,
  rolledBackError,
  stateOf,
} from "../coordinator/client.js";
import { fromBase64, toBase64 } from "../coordinator/json.js";
import { Refused } from "../coordinator/transport.js";
import { admitLateBegin } from "../transactions/late-begin.js";
import { forbidEnclosingRetries } from "../transactions/retry.js";
import { checkNotEnclosed, checkOpen } from "./call.js";
import { baseUrlOf, checkActionName, encode } from "./definition.js";

const DEFAULT_ATTEMPT_TIMEOUT_MS = 10_000;
const DEFAULT_ATTEMPTS = 3;

export interface StepOptions {
  /** Tells two steps of one action apart. The step's name is then `ACTION#LABEL`. */
  readonly label?: string;
  /** The names of the earlier steps that it waits for. Defaults to the previous step. */
  readonly after?: readonly string[];
  /** An attempt without a response within this time has failed. Defaults to 10 s. */
  readonly attemptTimeoutMs?: number;
  /** The saga rolls back after this many failures; with "forward", at its timeout. Defaults to 3. */
  readonly attempts?: number | "forward";
}

export interface SagaOptions {
  /** Defaults to 60 s. Inside a transaction, that one's timeout applies. */
  readonly timeoutMs?: number;
}

/** The steps' results by name. */
export type SagaResults = Record<string, unknown>;

/** A step of a plan, from an action's `step` or from {@link remoteStep}. */
export class SagaStep {
  /** Its name in `after` and in the results. */
  readonly name: string;
  readonly #url: () => string;
  readonly #after: readonly string[] | undefined;
  readonly #fields: Json;

  constructor(base: () => string, action: string, input: unknown, options: StepOptions = {}) {
    const { label, after, attempts = DEFAULT_ATTEMPTS } = options;
    const { attemptTimeoutMs = DEFAULT_ATTEMPT_TIMEOUT_MS } = options;
    checkOptions("a step", Object.keys(options), [
      "label",
      "after",
      "attemptTimeoutMs",
      "attempts",
    ]);
    checkDuration("attemptTimeoutMs", attemptTimeoutMs);
    if (attempts !== "forward" && !(Number.isInteger(attempts) && attempts > 0)) {
      throw new RangeError(`attempts is ${String(attempts)}; use an integer from 1, or "forward"`);
    }
    this.name = label === undefined ? action : `${action}#${label}`;
    this.#url = () => `${base()}/${action}`;
    this.#after = after && [after].flat();
    this.#fields = {
      input: toBase64(encode(action, "input", input)),
      attempt_timeout_ms: Math.ceil(attemptTimeoutMs),
      ...(attempts === "forward" ? { forward: {} } : { backward_attempts: attempts }),
    };
  }

  /** Returns the step as the coordinator takes it, after steps with the names `earlier`. */
  plan(earlier: readonly string[]): Json {
    if (earlier.includes(this.name)) {
      throw new ActionError(`the saga has two steps "${this.name}"; give each a label`);
    }
    const after = [...new Set(this.#after ?? earlier.slice(-1))].map((name) => {
      if (earlier.includes(name)) return earlier.indexOf(name);
      throw new ActionError(
        `the step "${this.name}" waits for ${quoted(name)}; name an earlier step of the saga`,
      );
    });
    after.sort((a, b) => a - b);
    return { name: this.name, callback: this.#url(), after, ...this.#fields };
  }
}

/** Returns a step that runs an action of the service whose `Actions` have this URL. */
export function remoteStep(
  url: string | URL,
  action: string,
  input?: unknown,
  options?: StepOptions,
): SagaStep {
  const base = baseUrlOf(url);
  checkActionName(action);
  return new SagaStep(() => base, action, input, options);
}

export async function runSagaAt(
  calls: Calls,
  name: string,
  steps: readonly SagaStep[],
  options: SagaOptions = {},
): Promise<SagaResults> {
  const { timeoutMs = DEFAULT_TIMEOUT_MS } = options;
  checkOptions("a saga", Object.keys(options), ["timeoutMs"]);
  checkName(name);
  checkDuration("timeoutMs", timeoutMs);
  const scope = currentScope();
  if (scope?.isLate) await admitLateBegin(`the saga "${name}"`);
  else if (scope) return runJoined(scope.calls ?? calls, scope, name, steps, timeoutMs);

  const plan = planOf(steps);
  checkNotEnclosed(undefined, `the saga "${name}"`);
  forbidEnclosingRetries(`the saga "${name}"`);
  const xid = await calls.begin(name, timeoutMs);
  const { state, results } = await start(calls, xid, plan, true, timeoutMs).catch(
    async (error: unknown) => {
      // An earlier attempt may have started the plan, so only a rollback proves a refusal.
      const state = error instanceof Refused ? await calls.tryRollBack(xid, error) : undefined;
      if (state?.outcome === Outcome.ROLLED_BACK) throw planRefused(name, error);
      throw new OutcomeUnknownError(xid, error);
    },
  );
  if (state.outcome === Outcome.COMMITTED) return results;
  await calls.awaitUndo(state, UNDO_WAIT_MS);
  throw rolledBackError(state);
}

function runJoined(
  calls: Calls,
  scope: Scope,
  name: string,
  steps: readonly SagaStep[],
  timeoutMs: number,
): Promise<SagaResults> {
  const what = `the saga "${name}"`;
  return scope.require(what, async () => {
    checkOpen(scope, what);
    checkNotEnclosed(scope, what);
    forbidRetry(what);
    scope.noteWrite();
    const leftMs = scope.deadline ? Math.max(0, scope.deadline - performance.now()) : timeoutMs;
    const { state, results } = await start(calls, scope.xid, planOf(steps), false, leftMs).catch(
      (error: unknown) => {
        if (error instanceof Refused) throw planRefused(name, error);
        throw new ActionError(`${what} did not finish: ${messageOf(error)}`, { cause: error });
      },
    );
    if (state.outcome === Outcome.ROLLED_BACK) throw rolledBackError(state);
    return results;
  });
}

function planOf(steps: readonly SagaStep[]): Json[] {
  const isStep = (step: unknown): boolean => "plan" in (Object(step) as object);
  const given: unknown = steps;
  if (!Array.isArray(given) || !given.every(isStep)) {
    throw new TypeError(
      "a saga needs an array of steps, each from action.step(…) or remoteStep(…)",
    );
  }
  if (steps.length === 0) throw new ActionError("a saga needs an array of steps, and this is empty");
  const names = steps.map(({ name }) => name);
  return steps.map((step, index) => step.plan(names.slice(0, index)));
}

function start(
  calls: Calls,
  xid: string,
  steps: Json[],
  commits: boolean,
  timeoutMs: number,
): Promise<{ state: State; results: SagaResults }> {
  const request = {
    xid: toDecimal(xid),
    request: newRequestId(),
    steps,
    commit_when_done: commits,
  };
  const read = (response: Json): { state: State; results: SagaResults } => {
    const state = stateOf(xid, response);
    if (commits && state.outcome === Outcome.ACTIVE) throw new Error("it is not decided yet");
    const results = (response.results as { step: string; result: string }[]).map(
      ({ step, result }) => [step, JSON.parse(fromBase64(result) || "null") as unknown] as const,
    );
    return { state, results: Object.fromEntries(results) };
  };
  return calls.call("Transactions/StartSaga", request, read, { longerMs: timeoutMs });
}

function planRefused(name: string, cause: unknown): ActionError {
  const message = `the plan of the saga "${name}" was refused: ${messageOf(cause)}`;
  return new ActionError(message, { cause });
}
