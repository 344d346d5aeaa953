import { noteCommittedWrite } from "../../context/attempts.js";
import { AccedeError } from "../../context/errors.js";
import type { Scope } from "../../context/scope.js";
import { type Delivery, IMPLIED, Session, type Statement } from "../session.js";
import { isOneSelect, kindOf, postgresKindOf } from "../sql-text.js";
import {
  type Ask,
  askPeer,
  chooseGuard,
  explainRefusal,
  type Guard,
  needsGuard,
  type Route,
  STATE,
} from "./bypass.js";

const READS_PARAMETER = "accede.reads";
const STANDBY_PARAMETER = "in_hot_standby";
/** The parameters with which the proxy announces itself and `--reads wait`, and a server its role. */
export const ROUTE_PARAMETERS: readonly string[] = [
  "accede.proxy",
  READS_PARAMETER,
  STANDBY_PARAMETER,
];
const READS = `SELECT current_setting('${READS_PARAMETER}', true)`;
/** Has the value `XID N` before the result of each local commit that has added writes to the XID. */
export const WRITTEN_PARAMETER = "accede.written";
/** The process id of the proxy's cancel key. A pooler passes this on, but makes up its own key. */
export const PID_PARAMETER = "accede.pid";
const STATE_WITHOUT_PROXY =
  "SELECT CASE WHEN pg_current_xact_id_if_assigned() IS NULL THEN 'read' ELSE 'written' END";

/** A connection to PostgreSQL, on which statements with the same setting may be pipelined. */
export class PostgresSession extends Session {
  protected readonly run: Ask;
  readonly #route: Route;
  #isInOwnTransaction = false;
  /** Follows the tags of the results, if the driver does not tell the status. */
  #hasBegun = false;
  #hasOpenWrite = false;

  constructor(
    rowsOf: (sql: string) => PromiseLike<unknown[] | undefined>,
    route: Route,
    told?: string,
    opener?: WeakRef<Scope>,
  ) {
    super(told, opener);
    this.run = async (sql) => Object.values((await rowsOf(sql))?.[0] ?? {}).join();
    this.#route = route;
  }

  /** Whether the tags of the results say that a local transaction is open. */
  get hasBegun(): boolean {
    return this.#hasBegun;
  }

  /** Whether the statement can be sent right now. Otherwise, pass it to `enqueue`. */
  isReadyFor({ setting, reads, asksFirst }: Statement): boolean {
    const route = this.#route;
    if (route.isPooled) return false;
    const needsNoCheck =
      route.peer === "proxy" || setting === "" || (setting === IMPLIED && isDirect(route));
    const wanted = route.readsCanWait === false ? "wait" : reads;
    return needsNoCheck && !asksFirst && this.isIdleUnder(settingOn(route, setting), wanted);
  }

  override setStatus(isOpen: boolean): void {
    super.setStatus(isOpen && !this.#isInOwnTransaction);
  }

  /** Takes a value of {@link WRITTEN_PARAMETER}. */
  noteWritten(value: string): void {
    for (const scope of this.scopes()) if (value.startsWith(scope.xid)) this.noteCommit(scope);
  }

  /** Follows the tags of the results instead, for a driver that hides the proxy's announcements. */
  guessWritten({ scope, attempt }: Statement, command: string): void {
    const isWrite = /^(INSERT|UPDATE|DELETE|MERGE|CALL|DO)/.test(command);
    if (isWrite) scope?.noteWrite();
    const hasWritten = isWrite || this.#hasOpenWrite;
    this.#hasOpenWrite = hasWritten && this.#hasBegun;
    if (hasWritten && !this.#hasBegun && (isWrite || command === "COMMIT")) {
      scope?.noteProgress();
      noteCommittedWrite(attempt);
    }
  }

  protected get address(): string {
    return this.#route.address;
  }

  protected get hasOwnDefault(): boolean {
    return this.#route.hasOwnDefault ?? false;
  }

  protected get isDirect(): boolean {
    return isDirect(this.#route);
  }

  protected async askState(): Promise<string> {
    return (await this.run(STATE)) || this.run(STATE_WITHOUT_PROXY);
  }

  protected mayHaveCommitted(text: string, error: unknown): boolean {
    if (isServerError(error)) return false;
    return this.isKnownOpen ? kindOf(text) === "commit" : !isOneSelect(text);
  }

  protected override get isKnownOpen(): boolean {
    return this.beganAt === Infinity ? this.#hasBegun : super.isKnownOpen;
  }

  protected override followResult(text: string, error: unknown, command = ""): void {
    // Unlike the proxy, PostgreSQL takes a SET back with a rollback.
    if (isDirect(this.#route) && (error || command === "ROLLBACK")) this.forgetSetting();
    if (/^(BEGIN|START)/.test(command)) this.#hasBegun = true;
    else if (command === "ROLLBACK") this.#hasBegun &&= kindOf(text) === "rollback to";
    else if (command === "COMMIT" || (error && kindOf(text) === "commit")) this.#hasBegun = false;
  }

  protected async deliver(statement: Statement, delivery: Delivery): Promise<void> {
    const { setting, reads, text, scope } = statement;
    const route = this.#route;
    // A library may have sent a BEGIN past this session, and needs its connection back.
    if (route.isPooled && kindOf(String(text)) === "rollback") return delivery.send();
    refusePooler(route);
    const lacksReads = reads === "nowait" && route.readsCanWait === undefined;
    const needsCheck = lacksReads || isDirect(route) || (!route.peer && setting !== "");
    const kind = needsCheck ? postgresKindOf(text) : undefined;
    // PostgreSQL would take a snapshot before SET TRANSACTION, or fail the question before ROLLBACK.
    const canAsk = kind !== "control" || this.beganAt === undefined;
    if (kind && canAsk) route.peer ??= await askPeer(this.run);
    // PostgreSQL would also fail the SET before a ROLLBACK.
    if (kind !== "control" || !isDirect(route)) await this.tell(settingOn(route, setting));
    if (lacksReads && canAsk)
      route.readsCanWait = route.peer === "proxy" && (await this.run(READS)) === "wait";
    if (route.readsCanWait) await this.tellReads(reads);
    const isSuspect = scope && kind !== "control" && needsGuard(route, text);
    const guard = isSuspect && (await chooseGuard(this.run, route, kind));
    await (guard ? this.#guard(statement, delivery, guard) : delivery.send());
  }

  async #guard(statement: Statement, delivery: Delivery, guard: Guard): Promise<void> {
    this.#isInOwnTransaction = guard.isTransaction;
    let error: unknown;
    try {
      await this.run(guard.before);
      if (!this.isRunning(statement)) return;
      const ended = new Promise((resolve) => {
        statement.onEnd = (failure) => {
          explainRefusal(failure);
          resolve(failure);
        };
      });
      await delivery.send();
      error = await ended;
    } finally {
      // The application's own rollback removes a savepoint that has failed.
      if (guard.isTransaction || !isServerError(error))
        await this.run(guard.after).catch(() => undefined);
      this.#isInOwnTransaction = false;
    }
  }
}

/** Takes one of the {@link ROUTE_PARAMETERS}. */
export function noteParameter(route: Route, parameter: string, value: string): void {
  if (parameter === STANDBY_PARAMETER) {
    route.hasLedToPrimary ||= value === "off";
    return;
  }
  route.peer ??= "proxy";
  route.readsCanWait ||= parameter === READS_PARAMETER;
}

export function refusePooler({ isPooled }: Route): void {
  if (!isPooled) return;
  throw new AccedeError(
    "this connection reaches accede proxy through a pooler, whose clients would inherit each " +
      "other's XIDs; connect the service to the proxy, and put the pooler behind it with " +
      "--behind-pooler",
  );
}

/** PostgreSQL itself gets only `local`, so that the capture refuses a write that cannot wait. */
export function settingOn(route: Route, setting: string): string {
  if (isDirect(route) && setting !== "local") return "";
  return setting === IMPLIED ? "local" : setting;
}

/** Takes the `options` of a login. */
export function setsXid(options: unknown): boolean {
  return /accede\.xid=(required|local)/.test(String(options));
}

function isDirect({ peer = "proxy" }: Route): boolean {
  return peer !== "proxy";
}

/** False if the connection was lost or the driver gave up, which leaves the outcome unknown. */
function isServerError(error: unknown): boolean {
  const { severity, code } = Object(error) as { severity?: string; code?: string };
  return severity !== undefined && !/^(08|57P)/.test(code ?? "");
}
