import { randomUUID } from "node:crypto";

import { currentPlace, currentScope, currentWork } from "./context.js";
import { messageOf } from "./errors.js";
import type { OpenTransaction, PendingWork } from "./pending-work.js";
import { noteFailure } from "./retry.js";
import type { Scope } from "./scope.js";

/** Only says when to ask the database. A rollback that this misses is taken to have lost writes. */
const ROLLBACK = /^\s*(rollback|abort)\b/i;

/** The texts that {@link sessionBehind} is sending, and the session that each has reached. */
const probes = new Map<unknown, Session | undefined>();

/** A statement, from the application's call until its result. */
export interface Statement {
  readonly text: unknown;
  /** The value of `accede.xid` that it must run under. */
  readonly setting: string;
  /** Whether to ask the database for earlier writes first, because afterwards it is too late. */
  readonly asksFirst: boolean;
  hadWritten?: boolean;
  /** Call this before the application gets the result. `command` is the server's tag. */
  readonly end: (error: unknown, command?: string) => void;
}

export interface Delivery {
  /** If this returns a promise, the next statement waits for it. */
  send(): void | Promise<void>;
  fail(error: unknown): void;
}

/**
 * One physical connection, for any driver: what the proxy was last told on it, and which scopes
 * have used its open local transaction. A statement is sent only after the proxy has confirmed its
 * setting, and statements keep their order.
 */
export abstract class Session implements OpenTransaction {
  /** Runs a statement of this package, ahead of those that wait. */
  protected abstract readonly run: (sql: string) => Promise<unknown>;
  /** The scope that opened the connection, unless a hooked pool did. */
  readonly #opener: WeakRef<Scope> | undefined;
  /** Undefined if unknown, as after a failed SET, which may or may not have arrived. */
  #told: string | undefined;
  readonly #waiting: [Statement, Delivery][] = [];
  #drained = Promise.resolve();
  /** When the open local transaction began. */
  #beganAt: number | undefined;
  readonly #users = new Set<PendingWork>();
  /** Whether the last statement failed. */
  #hasFailed = false;
  #isClosed = false;
  #cursor: Statement | undefined;
  #nextStatus: { arrived: Promise<void>; resolve: () => void } | undefined;

  constructor(told?: string, opener?: WeakRef<Scope>) {
    this.#opener = opener;
    this.#told = told;
  }

  get beganAt(): number | undefined {
    return this.#beganAt;
  }

  /** Takes the driver's word on whether a local transaction is open. */
  setStatus(isOpen: boolean): void {
    this.#beganAt = isOpen ? (this.#beganAt ?? performance.now()) : undefined;
    this.#nextStatus?.resolve();
    this.#nextStatus = undefined;
    if (isOpen) return;
    for (const work of this.#users) work.removeTransaction(this);
    this.#users.clear();
  }

  /** For a driver that does not tell. The database is then asked, until the next `setStatus`. */
  setStatusUnknown(): void {
    // No attempt of `retry` can have started after this.
    this.#beganAt = Infinity;
  }

  /** For a driver that reports an error before the status that follows it. */
  expectStatus(): void {
    let resolve!: () => void;
    const arrived = new Promise<void>((given) => (resolve = given));
    this.#nextStatus ??= { arrived, resolve };
  }

  /** Reports that the open local transaction, if any, has lost work. */
  reportLoss(why: string): void {
    for (const work of this.#users) work.reportFailure(why, work.needs(this));
  }

  /** A lost transaction stays pending until a failed statement has told the application. */
  reportClose(isDeliberate: boolean): void {
    this.#isClosed = true;
    this.reportLoss("a connection was closed in a local transaction");
    this.setStatus(this.#beganAt !== undefined && !isDeliberate && !this.#hasFailed);
  }

  async hasWritten(): Promise<boolean> {
    const beganAt = this.#beganAt;
    await this.#nextStatus?.arrived;
    if (beganAt === undefined || beganAt !== this.#beganAt) return false;
    return this.#cursor?.hadWritten ?? (await this.askHasWritten());
  }

  /** Registers a statement of the running task. */
  start(text: unknown, isCursor: boolean): Statement {
    if (probes.size > 0 && probes.has(text)) probes.set(text, this);
    const scope = currentScope();
    const work = currentWork();
    this.#use(work);
    const involved = work ? [work, ...this.#users] : [...this.#users];
    const isSetup = scope !== undefined && this.#opener?.deref() === scope;
    const kind = isCursor ? "cursor" : isSetup ? "setup" : "plain";
    const endTask = work?.start("a statement", kind);
    const needing = involved.filter((user) => user.needs(this));
    const isLate = needing.length > 0 || involved.some((user) => user.isSealed);
    const isLateRollback = isLate && typeof text === "string" && ROLLBACK.test(text);
    const statement: Statement = {
      text,
      setting: currentSetting(),
      asksFirst: isLateRollback || (isCursor && this.#users.size > 0),
      end: (error, command) => {
        if (this.#cursor === statement) this.#cursor = undefined;
        if (error) noteFailure(error, this.#beganAt);
        const loss = lossOf(statement, error, command);
        if (loss) for (const user of involved) user.reportFailure(loss, needing.includes(user));
        this.#hasFailed = Boolean(error);
        if (this.#isClosed) this.setStatus(false);
        this.#use(work);
        endTask?.();
      },
    };
    if (isCursor) this.#cursor = statement;
    return statement;
  }

  enqueue(statement: Statement, delivery: Delivery): void {
    if (this.#waiting.push([statement, delivery]) === 1) this.#drained = this.#drain();
  }

  /** Resolves once no statement waits to be sent. */
  drained(): Promise<void> {
    return this.#drained;
  }

  /** Tells the proxy the running task's setting, ahead of its first statement. */
  async prepare(): Promise<void> {
    const statement = this.start("", false);
    await new Promise<void>((send, fail) => {
      this.enqueue(statement, { send, fail });
    }).finally(() => {
      statement.end(undefined);
    });
  }

  /** Whether the open local transaction has written or failed. Also true if that is unknown. */
  protected abstract askHasWritten(): Promise<boolean>;

  /** Makes the connection ready for the statement whose turn it is, or refuses that statement. */
  protected abstract admit(statement: Statement): Promise<void>;

  /** Whether no statement waits, and the proxy has confirmed this setting. */
  protected isIdleUnder(setting: string): boolean {
    return this.#waiting.length === 0 && this.#told === setting;
  }

  protected async tell(setting: string): Promise<void> {
    if (this.#told === setting) return;
    this.#told = undefined;
    await this.run(settingStatement(setting));
    this.#told = setting;
  }

  #use(work: PendingWork | undefined): void {
    if (!work || this.#beganAt === undefined) return;
    this.#users.add(work);
    work.addTransaction(this);
  }

  async #drain(): Promise<void> {
    for (let next = this.#waiting[0]; next; next = this.#waiting[0]) {
      const [statement, delivery] = next;
      try {
        if (statement.asksFirst) statement.hadWritten = await this.askHasWritten();
        await this.admit(statement);
        const sent = delivery.send();
        if (sent) await sent;
      } catch (error) {
        // Later, so that a callback that throws or sends again does not run inside this loop.
        process.nextTick(delivery.fail.bind(delivery), error);
      }
      this.#waiting.shift();
    }
  }
}

/** Finds the hooked connection, if any, to which a library passes its statements. */
export async function sessionBehind(run: (sql: string) => unknown): Promise<Session | undefined> {
  const text = `SELECT '${randomUUID()}'`;
  probes.set(text, undefined);
  try {
    await run(text);
    return probes.get(text);
  } finally {
    probes.delete(text);
  }
}

/** The value of `accede.xid` for a statement of the running task. */
export function currentSetting(): string {
  const place = currentPlace();
  if (typeof place !== "object") return place === "local" ? place : "";
  return place.isFinished ? "closed" : place.xid;
}

export function settingStatement(setting: string): string {
  return `SET accede.xid = '${setting}'`;
}

function lossOf({ hadWritten }: Statement, error: unknown, command?: string): string | undefined {
  if (error) return `a statement or commit failed: ${messageOf(error)}`;
  // The server also answers the COMMIT of a failed transaction in this way.
  const isUndone = command === "ROLLBACK" && hadWritten !== false;
  return isUndone ? "a local transaction rolled back its writes" : undefined;
}
