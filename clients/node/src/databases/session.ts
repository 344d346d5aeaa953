import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

import { noteCommittedWrite } from "../context/attempts.js";
import {
  type Context,
  currentAttempt,
  currentPlace,
  currentReads,
  currentScope,
  currentWork,
  inheritedScope,
  noteRefusal,
  type Reads,
} from "../context/current.js";
import { outcomeCheck } from "../context/decision-wait.js";
import { messageOf } from "../context/errors.js";
import { hasCode, isConflict, noteFailure } from "../context/failures.js";
import type { OpenTransaction, PendingWork } from "../context/pending-work.js";
import { processState } from "../context/process-state.js";
import type { Attempt, Scope } from "../context/scope.js";
import { isBroken, noteBrokenStatement, noteBrokenWrite } from "./broken-connection.js";
import { LateCommands } from "./late-commands.js";
import { currentSender, OpenWork, type Sender } from "./open-work.js";
import { endOutages, noteAddress, noteDirect, noteOutage } from "./outages.js";
import { beginsTransaction, kindOf, nameOfWrite } from "./sql-text.js";

/** Stands for `local` at the proxy, and for no setting at the database itself. */
export const IMPLIED = "implied";

/** Only says when to ask the database. A rollback that this misses is taken to have lost writes. */
const ROLLBACK = /^\s*(rollback|abort)\b/i;
/** The answers to `SHOW accede.state` with which a rollback loses nothing. */
const UNWRITTEN = new Set(["idle", "read", "locked"]);
/** The SQLSTATEs of a write under the setting `closed`. */
const REFUSALS = new Set(["0A000", "25006"]);
/** The proxy's error for an unmarked write says this. Its code also stands for other refusals. */
const NO_XID = "has no XID";
/** Behind an open cursor, the answer would never come. */
const ANSWER_MS = 5000;

/** The texts that {@link sessionBehind} is sending, and the session that each has reached. */
const probes = new Map<unknown, Session | undefined>();

/** A statement, from the application's call until its result. */
export interface Statement {
  readonly text: unknown;
  readonly scope: Scope | undefined;
  readonly attempt: Attempt | undefined;
  readonly sender: Sender;
  /** The value of `accede.xid` that it must run under, or {@link IMPLIED}. */
  readonly setting: string;
  readonly reads: Reads;
  /** Whether to ask the database for earlier writes first, because afterwards it is too late. */
  readonly asksFirst: boolean;
  hadWritten?: boolean;
  /** Whether it has failed without being sent. */
  isRefused?: boolean;
  onEnd?: (error: unknown) => void;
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
  /** Whether its URL says what a write without a context is: required to have an XID, or local. */
  protected abstract readonly hasOwnDefault: boolean;
  /** Whether it is known to go to the database itself. */
  protected abstract readonly isDirect: boolean;
  protected abstract readonly address: string;
  /** The scope that opened the connection, unless a hooked pool did. */
  readonly #opener: WeakRef<Scope> | undefined;
  /** Undefined if unknown, as after a failed SET, which may or may not have arrived. */
  #told: string | undefined;
  #toldReads: Reads | undefined = "wait";
  readonly #waiting: [Statement, Delivery][] = [];
  #drained = Promise.resolve();
  readonly #lateCommands = new LateCommands();
  readonly #statusListeners: (() => void)[] = [];
  /** When the open local transaction began. */
  #beganAt: number | undefined;
  #openWork: OpenWork | undefined;
  /** The value of `#beganAt` that belongs to `#openWork`. */
  #followedBegin: number | undefined;
  readonly #users = new Map<PendingWork, Scope | undefined>();
  /** In the order in which the server gets them. */
  readonly #running = new Set<Statement>();
  /** The last statement, if it failed. */
  #failed: Statement | undefined;
  /** That of the last statement in a scope. */
  #lastAttempt: Attempt | undefined;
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

  get openWork(): OpenWork | undefined {
    return this.#openWork;
  }

  /** Takes the driver's word on whether a local transaction is open. */
  setStatus(isOpen: boolean): void {
    this.#beganAt = isOpen ? (this.#beganAt ?? performance.now()) : undefined;
    this.#nextStatus?.resolve();
    this.#nextStatus = undefined;
    for (const listener of this.#statusListeners.splice(0)) listener();
    if (isOpen) return;
    for (const work of this.#users.keys()) work.removeTransaction(this);
    this.#users.clear();
  }

  /** For a driver that does not tell. The database is then asked, until the next `setStatus`. */
  setStatusUnknown(): void {
    // No attempt of `retry` can have started after this.
    this.#beganAt = Infinity;
  }

  /** For a driver that reports an error before the status that follows it. */
  expectStatus(): void {
    const { promise: arrived, resolve }: PromiseWithResolvers<void> = Promise.withResolvers();
    this.#nextStatus ??= { arrived, resolve };
  }

  /** Reports that the open local transaction, if any, has lost work. */
  reportLoss(why: string): void {
    for (const work of this.#users.keys()) work.reportFailure(why, work.needs(this));
  }

  /** A lost transaction stays pending until a failed statement has told the application. */
  reportClose(isDeliberate: boolean): void {
    this.#isClosed = true;
    this.reportLoss("a connection was closed in a local transaction");
    if (!isDeliberate) this.#noteBreak("it was closed");
    // Otherwise the running statement ends it, and may be a COMMIT.
    if (this.#running.size === 0) this.#endOpenWork(false);
    this.setStatus(this.#beganAt !== undefined && !isDeliberate && !this.#failed);
  }

  /** For a COMMIT that the driver has sent past this session. */
  reportCommit(error?: unknown): void {
    const commit = { text: "COMMIT", attempt: this.#lastAttempt };
    for (const scope of this.scopes()) this.#noteResult({ ...commit, scope }, error, true);
    this.#follow({ ...commit, scope: this.scopes()[0] }, error);
  }

  /** For a local transaction that the driver has given up past this session. */
  reportRollback(error: unknown): void {
    this.#follow({ text: "ROLLBACK" }, error);
  }

  async hasWritten(): Promise<boolean> {
    const beganAt = this.#beganAt;
    await this.#nextStatus?.arrived;
    if (beganAt === undefined || beganAt !== this.#beganAt) return false;
    return this.#cursor?.hadWritten ?? (await this.#askHasWritten());
  }

  /**
   * Precedes `start`, and returns a promise only if that must be delayed for late work. A local
   * transaction never waits, because it may hold locks.
   */
  turn(isStatement = true): Promise<void> | undefined {
    const check = isStatement && !this.isKnownOpen ? outcomeCheck() : undefined;
    const waits = check && currentScope()?.origin !== "withXid";
    return this.#lateCommands.turn(waits ? check.then(() => this.#othersTransactionEnd()) : check);
  }

  /** Registers a statement of the running task. */
  start(text: unknown, isCursor: boolean): Statement {
    if (probes.size > 0 && probes.has(text)) probes.set(text, this);
    // A local transaction that began before the global commit stays closed to its end.
    const scope = currentScope() ?? this.#scopeInTransaction();
    const work = currentWork();
    this.#use(work, scope);
    const involved = work ? [work, ...this.#users.keys()] : [...this.#users.keys()];
    const isSetup = scope !== undefined && this.#opener?.deref() === scope;
    const kind = isCursor ? "cursor" : isSetup ? "setup" : "plain";
    const endTask = work?.start("a statement", kind);
    const needing = involved.filter((user) => user.needs(this));
    const isLate = needing.length > 0 || involved.some((user) => user.isSealed);
    const isLateRollback = isLate && typeof text === "string" && ROLLBACK.test(text);
    const setting = scope?.isFinished ? "closed" : currentSetting(this.hasOwnDefault);
    const lacksMark = setting === IMPLIED && currentPlace() === undefined;
    const statement: Statement = {
      text,
      scope,
      attempt: currentAttempt(),
      sender: currentSender(),
      isRefused: this.#isClosed,
      setting,
      reads: currentReads(),
      asksFirst: isLateRollback || (isCursor && this.#users.size > 0),
      end: (error, command) => {
        this.#running.delete(statement);
        if (scope) this.#lastAttempt = statement.attempt;
        statement.onEnd?.(error);
        this.followResult?.(typeof text === "string" ? text : "", error, command);
        this.#noteResult(statement, error, !this.isKnownOpen && command !== "ROLLBACK");
        this.#follow(statement, error, command);
        if (this.#cursor === statement) this.#cursor = undefined;
        if (error) noteFailure(error, this.#beganAt);
        if (statement.setting === "closed" && hasCode(error, REFUSALS))
          scope?.late.reportRefusal("write");
        if (lacksMark && !error && !this.isDirect) noteUnmarked(text);
        const loss = lossOf(statement, error, command);
        if (loss) for (const user of involved) user.reportFailure(loss, needing.includes(user));
        this.#failed = error ? statement : undefined;
        if (this.#isClosed) this.setStatus(false);
        this.#use(work, scope);
        endTask?.();
      },
    };
    this.#running.add(statement);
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

  /** For a use of the connection that must not overtake this package's own statements. */
  whenIdle<T>(use: () => T): T | Promise<T> {
    return this.#waiting.length > 0 ? this.#drained.then(use) : use();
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

  /** Resolves to the proxy's word for what the open local transaction has done. */
  protected abstract askState(isBeforeCursor: boolean): Promise<string>;

  /** Whether an error leaves it unknown if the statement has committed writes. */
  protected abstract mayHaveCommitted(text: string, error: unknown): boolean;

  /** Sends the statement whose turn it is under its setting, or refuses it by throwing. */
  protected abstract deliver(statement: Statement, delivery: Delivery): Promise<void>;

  /** Sees each statement's result first. */
  protected followResult?(text: string, error: unknown, command?: string): void;

  protected get isKnownOpen(): boolean {
    return Number.isFinite(this.#beganAt);
  }

  protected isRunning(statement: Statement): boolean {
    return this.#running.has(statement);
  }

  /** The scopes of the open local transaction, and of the statement that the server is answering. */
  protected scopes(): Scope[] {
    return [this.#current?.scope, ...this.#users.values()].filter((scope) => scope !== undefined);
  }

  /** `by` has committed the writes. A library may send its COMMIT outside the scope, or unseen. */
  protected noteCommit(scope: Scope, by: Partial<Statement> | undefined = this.#current): void {
    scope.noteWrite();
    scope.noteProgress();
    noteCommittedWrite(by?.scope ? by.attempt : this.#lastAttempt);
  }

  /** Whether no statement waits, and the proxy has confirmed these settings. */
  protected isIdleUnder(setting: string, reads: Reads): boolean {
    return this.#waiting.length === 0 && this.#told === setting && this.#toldReads === reads;
  }

  protected async tell(setting: string): Promise<void> {
    if (this.#told === setting) return;
    this.#told = undefined;
    await this.run(settingStatement(setting));
    this.#told = setting;
    this.#toldReads = "wait";
  }

  protected forgetSetting(): void {
    this.#told = undefined;
  }

  protected async tellReads(reads: Reads): Promise<void> {
    if (this.#toldReads === reads) return;
    this.#toldReads = undefined;
    await this.run(`SET accede.reads = '${reads}'`);
    this.#toldReads = reads;
  }

  /** The statement that the server is answering. */
  get #current(): Statement | undefined {
    const [current] = this.#nextStatus ? [this.#failed] : this.#running;
    return current;
  }

  /** The running task's scope, if that has used the open local transaction. */
  #scopeInTransaction(): Scope | undefined {
    const scope = inheritedScope();
    // Without a status from the driver, the users of earlier local transactions remain.
    if (scope?.isFinished && !this.isKnownOpen) this.#users.delete(scope.work);
    return scope && this.#users.has(scope.work) ? scope : undefined;
  }

  /** Another task may have begun a local transaction while the running one was waiting. */
  async #othersTransactionEnd(): Promise<void> {
    while (this.isKnownOpen && !this.#isClosed && !this.#scopeInTransaction())
      await new Promise<void>((resolve) => this.#statusListeners.push(resolve));
  }

  /** Also true if the local transaction has failed, or if no answer comes. */
  #askHasWritten(isBeforeCursor = false): Promise<boolean> {
    const answer = this.askState(isBeforeCursor).then(
      (state) => !UNWRITTEN.has(state),
      () => true,
    );
    return Promise.race([answer, sleep(ANSWER_MS, true, { ref: false })]);
  }

  #noteResult(statement: Partial<Statement>, error: unknown, commits: boolean): void {
    const { text, scope, isRefused } = statement;
    if (!scope) return;
    if (!error) {
      if (commits) scope.conflict = undefined;
    } else if (isConflict(error)) {
      scope.conflict =
        `a local transaction met a conflict (${messageOf(error)}) and was not repeated, so its ` +
        "work is missing; put it inside retry, or let the error through";
      scope.isRetryable = true;
    } else if (!isRefused && this.mayHaveCommitted(typeof text === "string" ? text : "", error))
      this.noteCommit(scope, statement);
  }

  /** Applies a statement's result to its local transaction. */
  #follow(statement: Partial<Statement>, error: unknown, command?: string): void {
    const { scope, sender = this.#openWork?.opener, isRefused } = statement;
    const text = typeof statement.text === "string" ? statement.text : "";
    if (error && messageOf(error).includes(NO_XID)) noteRefusal(sender?.context as Context);
    if (error && !this.isDirect && (this.#isClosed || isBroken(error))) {
      this.#noteBreak(messageOf(error));
      if (scope) noteBrokenStatement(scope, text, !isRefused, messageOf(error));
      if (scope && beginsTransaction(text)) {
        noteAddress(this, this.address);
        noteOutage(this, error, scope);
      }
    }
    if (this.isDirect) noteDirect(this.address);
    if (scope && !error) endOutages(scope, this.address, text);
    const kind = this.#openWork && kindOf(text);
    const isOver = kind === "commit" || kind === "rollback" || this.#isClosed || !this.isKnownOpen;
    // On MySQL, a BEGIN commits the open transaction.
    if (isOver || this.#followedBegin !== this.#beganAt) {
      const isUnknown = kind === "commit" && Boolean(error) && this.mayHaveCommitted(text, error);
      this.#endOpenWork(error ? isUnknown : command !== "ROLLBACK");
    }
    if (isOver || !sender) return;
    this.#followedBegin = this.#beganAt;
    // A question would wait behind a cursor, or behind a statement that waits for a lock.
    const work: OpenWork = (this.#openWork ??= new OpenWork(sender, () =>
      this.#running.size > 0 ? Promise.resolve(work.hasWritten) : this.hasWritten(),
    ));
    work.follow(sender, text, error, command);
  }

  #endOpenWork(mayHaveCommitted: boolean): void {
    this.#openWork?.end(mayHaveCommitted);
    this.#openWork = undefined;
  }

  #noteBreak(why: string): void {
    if (this.isDirect || !this.#openWork?.mayHaveWritten) return;
    for (const scope of this.#users.values()) if (scope) noteBrokenWrite(scope, why);
  }

  #use(work: PendingWork | undefined, scope: Scope | undefined): void {
    if (!work || this.#beganAt === undefined) return;
    this.#users.set(work, scope);
    work.addTransaction(this);
  }

  async #drain(): Promise<void> {
    for (let next = this.#waiting[0]; next; next = this.#waiting[0]) {
      const [statement, delivery] = next;
      try {
        if (statement.asksFirst)
          statement.hadWritten = await this.#askHasWritten(statement === this.#cursor);
        await this.deliver(statement, delivery);
      } catch (error) {
        statement.isRefused = true;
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

/** The setting for a statement of the running task. */
export function currentSetting(hasOwnDefault: boolean): string {
  const place = currentPlace();
  if (typeof place === "object") return place.isFinished ? "closed" : place.xid;
  if (place === undefined || place === "suspended")
    return hasOwnDefault || processState.mayHaveLostXid ? "" : IMPLIED;
  if (place === "implied") return IMPLIED;
  return place === "local" ? place : "";
}

function noteUnmarked(text: unknown): void {
  const write = processState.owesWarning && nameOfWrite(text);
  if (write) processState.warnOfUnmarkedWrite(write);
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
