import { awaitIn, currentScope, type Scope } from "./context.js";
import { BeginError, messageOf, OutcomeUnknownError, RolledBackError } from "./errors.js";
import { type CoordinatorOptions, Settings } from "./settings.js";
import { type Json, Transport } from "./transport.js";
import { fromDecimal, parseXid, toDecimal } from "./xid.js";

const DEFAULT_TIMEOUT_MS = 60_000;
const MAX_TIMEOUT_MS = 24 * 60 * 60 * 1000;
const MAX_NAME_BYTES = 128;
const MAX_REASON_BYTES = 512;
const RETRY_MS = 5000;
/** Long enough for a restart of the coordinator or a change of leader. */
const COMMIT_RETRY_MS = 30_000;
const STILL_OPEN =
  "a local transaction that wrote, failed or was busy in it was still open at its end; begin and " +
  "commit it inside the function passed to transaction";

export interface TransactionOptions {
  /** How long the transaction may stay undecided before it is rolled back. Defaults to 60 s. */
  timeoutMs?: number;
  /** Rolls back at once, unless the work has already finished. */
  signal?: AbortSignal;
}

export type Outcome = "active" | "committed" | "rolled-back";

/** A client of one coordinator or cluster. It connects when it is used, and needs no closing. */
export class Coordinator {
  readonly #transport: Transport;
  readonly #retryForMs: number | undefined;

  constructor(options: CoordinatorOptions = {}) {
    this.#transport = new Transport(new Settings(options));
    this.#retryForMs = options.retryForMs;
    checkDuration("retryForMs", this.#retryForMs ?? RETRY_MS);
  }

  /**
   * Runs `work` in a global transaction, and commits it. If `work` throws, it rolls back and
   * rethrows. Inside another transaction it only joins, and leaves the decision to that one.
   *
   * @throws {BeginError | RolledBackError | OutcomeUnknownError}
   */
  async transaction<T>(
    name: string,
    work: (xid: string) => T,
    { timeoutMs = DEFAULT_TIMEOUT_MS, signal }: TransactionOptions = {},
  ): Promise<Awaited<T>> {
    if (typeof work !== "function") {
      throw new TypeError("the work must be a function: transaction(name, async () => …, options)");
    }
    checkName(name);
    checkDuration("timeoutMs", timeoutMs);
    signal?.throwIfAborted();
    const run = (scope: Scope): Promise<Awaited<T>> =>
      unlessAborted(signal, () => awaitIn(scope, () => work(scope.xid)));

    // Also if that one has ended: a task that outlives a rollback must fail, not commit alone.
    const joined = currentScope();
    if (joined) return await run(joined);

    const scope: Scope = { ...(await this.#begin(name, timeoutMs)), sessions: new Set() };
    const result = await run(scope).catch(async (error: unknown) => {
      await this.#rollBack(scope.xid, error);
      throw error;
    });
    // The coordinator learns of a branch at its local commit. It would commit without this one.
    for (const session of scope.sessions ?? []) {
      if (!(await session.hasOpenWrite(scope.xid))) continue;
      await this.#rollBack(scope.xid, STILL_OPEN);
      throw new RolledBackError(scope.xid, "REQUESTED", STILL_OPEN);
    }
    await this.#commit(scope.xid);
    return result;
  }

  /**
   * Asks what became of a transaction.
   *
   * @throws {OutcomeUnknownError} if the coordinator does not respond, or no longer knows.
   */
  async outcome(xid: string): Promise<Outcome> {
    const checked = parseXid(xid);
    try {
      return await this.#call("GetOutcome", { xid: toDecimal(checked) }, RETRY_MS, outcomeOf);
    } catch (error) {
      throw new OutcomeUnknownError(checked, error);
    }
  }

  async #begin(name: string, timeoutMs: number): Promise<Scope> {
    const deadline = performance.now() + timeoutMs;
    try {
      // If a response is lost, the retry leaves an empty transaction behind, which times out.
      const request = { name, timeout_ms: Math.ceil(timeoutMs) };
      return { xid: await this.#call("Begin", request, RETRY_MS, xidOf), deadline };
    } catch (cause) {
      const message = `cannot begin transaction ${JSON.stringify(name)}: ${messageOf(cause)}`;
      throw new BeginError(message, { cause });
    }
  }

  async #commit(xid: string): Promise<void> {
    const request = { xid: toDecimal(xid) };
    const response = await this.#call("Commit", request, COMMIT_RETRY_MS, decided).catch(
      (error: unknown) => {
        throw new OutcomeUnknownError(xid, error);
      },
    );
    if (outcomeOf(response) === "committed") return;
    const { code = "", detail = "" } = (response.reason ?? {}) as Partial<Record<string, string>>;
    throw new RolledBackError(xid, code, detail);
  }

  /** Never throws, because the caller must get the error of its own work. */
  async #rollBack(xid: string, error: unknown): Promise<void> {
    const request = { xid: toDecimal(xid), reason: reasonOf(error) };
    const problem = await this.#call("RollBack", request, RETRY_MS, outcomeOf).then(
      (state) => (state === "committed" ? "someone else has committed it" : undefined),
      (failure: unknown) => `${messageOf(failure)}. If undecided, it rolls back at its timeout`,
    );
    if (problem) {
      process.emitWarning(`cannot roll back transaction ${xid}: ${problem}`, "AccedeWarning");
    }
  }

  #call<T>(method: string, body: Json, forMs: number, read: (body: Json) => T): Promise<T> {
    return this.#transport.call(method, body, this.#retryForMs ?? forMs, read);
  }
}

// Created at its first use, so that a `.env` file can be loaded after this module.
let fromEnvironment: Coordinator | undefined;

/** {@link Coordinator.transaction} with the coordinator that the environment names. */
export async function transaction<T>(
  name: string,
  work: (xid: string) => T,
  options?: TransactionOptions,
): Promise<Awaited<T>> {
  return await (fromEnvironment ??= new Coordinator()).transaction(name, work, options);
}

/** {@link Coordinator.outcome} with the coordinator that the environment names. */
export async function outcome(xid: string): Promise<Outcome> {
  return await (fromEnvironment ??= new Coordinator()).outcome(xid);
}

function checkName(name: unknown): void {
  const isText = typeof name === "string" && /^\P{Cc}+$/u.test(name);
  if (!isText || Buffer.byteLength(name) > MAX_NAME_BYTES) {
    const limit = String(MAX_NAME_BYTES);
    throw new TypeError(`a transaction's name must be one line of 1 to ${limit} bytes`);
  }
}

function checkDuration(option: string, ms: number): void {
  if (!(Number.isFinite(ms) && ms >= 1 && ms <= MAX_TIMEOUT_MS)) {
    throw new RangeError(`${option} is ${String(ms)}; use milliseconds from 1 up to 24 hours`);
  }
}

async function unlessAborted<T>(
  signal: AbortSignal | undefined,
  work: () => Promise<T>,
): Promise<T> {
  if (!signal) return work();
  signal.throwIfAborted();
  let abort = (): void => undefined;
  const aborted = new Promise<never>((_, reject) => {
    abort = () => {
      reject(signal.reason as Error);
    };
  });
  signal.addEventListener("abort", abort);
  try {
    return await Promise.race([aborted, work()]);
  } finally {
    signal.removeEventListener("abort", abort);
  }
}

function xidOf({ xid }: Json): string {
  if (typeof xid !== "string") throw new Error("the response has no XID");
  return fromDecimal(xid);
}

/** The decision counts: the status goes on changing while the branches finish. */
function outcomeOf({ decision }: Json): Outcome {
  if (decision === "DECISION_COMMIT") return "committed";
  if (decision === "DECISION_ROLL_BACK") return "rolled-back";
  if (decision === "DECISION_UNSPECIFIED") return "active";
  throw new Error("the response is not an outcome");
}

function decided(response: Json): Json {
  if (outcomeOf(response) === "active") throw new Error("the coordinator has not decided yet");
  return response;
}

/** One line of valid UTF-8 within the limit, or the coordinator would refuse the rollback. */
function reasonOf(error: unknown): string {
  const line = messageOf(error).replace(/[\s\p{Cc}]+/gu, " ");
  const bytes = Buffer.alloc(MAX_REASON_BYTES);
  return bytes.toString("utf8", 0, bytes.write(line.trim()));
}
