import { noteCommittedWrite } from "../../context/attempts.js";
import { runIn } from "../../context/current.js";
import { notePartialBatch } from "../../context/failures.js";
import type { Scope } from "../../context/scope.js";
import { type Delivery, IMPLIED, Session, type Statement } from "../session.js";
import { commitsMidway, type Kind, kindOf } from "../sql-text.js";
import { type Check, MysqlGuard } from "./bypass.js";

/** Flags of the server's status. */
export const IN_TRANSACTION = 1;
export const AUTOCOMMIT = 2;
/** Makes both drivers return an array of arrays, whatever the connection's options say. */
export const PLAIN_ROWS: object = { rowsAsArray: true, nestTables: false, metaAsArray: false };

const DEADLOCK = { errno: 1213, code: "ER_LOCK_DEADLOCK", sqlState: "40001" };
const UNSUPPORTED = { errno: 1235, code: "ER_NOT_SUPPORTED_YET", sqlState: "0A000" };
const FAILED = { errno: 1180, code: "ER_ERROR_DURING_COMMIT", sqlState: "40000" };
const SYNTAX_ERROR = 1064;
/** Of the proxy's own messages. */
const PREFIX = "accede: ";
const LOST = "a conflict has rolled back this local transaction; end it, and retry all of it";
const RECORD = "INSERT IGNORE INTO accede_inbox ";

export interface Answer {
  readonly error?: unknown;
  /** The server's latest flags, which an error does not have. */
  readonly status?: number | undefined;
  readonly hasAffectedRows?: boolean;
  readonly hasReturnedRows?: boolean;
}

/** One call of a driver's connection. */
export interface Command {
  /** Absent if it runs no SQL of the application, as a ping. */
  readonly text?: string | undefined;
  /** Whether it only prepares `text`. */
  readonly isPrepare?: boolean;
  /** Whether it discards the local transaction in some other way than by SQL, as a reset. */
  readonly isReset?: boolean;
  readonly isCursor?: boolean;
  /** Whether it runs `text` several times. */
  readonly isBatch?: boolean;
  /** Calls `report` before the application gets the result. Later calls of it are ignored. */
  send(report: (answer: Answer) => void, check?: Check): void;
  /** Gives the application an error for a command that was not sent. */
  fail(error: unknown): void;
}

/**
 * A connection to MySQL or MariaDB, for any driver.
 *
 * After a conflict, the server rolls the local transaction back and goes on in autocommit mode. Its
 * remaining statements would then commit by themselves, and once more in a retry. The proxy
 * prevents that only under an XID. So commands are sent one at a time, and are refused after a
 * conflict until the application ends the transaction.
 */
export class MysqlSession extends Session {
  protected readonly run: (sql: string) => Promise<unknown>;
  protected readonly hasOwnDefault: boolean;
  protected readonly address: string;
  #autocommits = true;
  /** The scopes that have changed rows in the open local transaction. Other work is `undefined`. */
  readonly #writers = new Set<Scope | undefined>();
  /** Set once the connection is known to bypass the proxy. */
  #guard: MysqlGuard | undefined;
  #isLost = false;
  /** Started after the conflict. Earlier ones share its error, because theirs may arrive first. */
  readonly #startedLate = new WeakSet<Statement>();
  /** Whether the open local transaction has recorded a message outside a global transaction. */
  #isHandler = false;

  constructor(run: (sql: string) => Promise<unknown>, address: string, user?: string) {
    super("");
    this.run = run;
    this.address = address;
    this.hasOwnDefault = user?.endsWith("~local") ?? false;
  }

  submit(command: Command): void {
    const turn = this.turn(command.text !== undefined);
    if (turn) void turn.then(this.#submitNow.bind(this, command));
    else this.#submitNow(command);
  }

  #submitNow(command: Command): void {
    const { text, isReset, isCursor = false } = command;
    const kind = isReset ? "rollback" : command.isPrepare ? "other" : kindOf(text ?? "");
    // A driver sends other commands by itself, as at a release, and nobody awaits them.
    const statement =
      text === undefined
        ? runIn(undefined, () => this.start(isReset ? "ROLLBACK" : undefined, false))
        : this.start(text, isCursor && kind === "other");
    if (this.#isLost) this.#startedLate.add(statement);
    const send = async (): Promise<void> => {
      const guard = statement.scope && !command.isPrepare ? this.#guard : undefined;
      const check = guard && text !== undefined ? await guard.start(text, isCursor) : undefined;
      const { error } = await new Promise<Answer>((proceed) => {
        let isReported = false;
        const report = (given: Answer): void => {
          // The flags of a guarded statement may be those of the guard's own transaction.
          const answer = check ? { error: given.error } : given;
          if (!isReported) this.#notePartialCommit(command, statement, answer);
          if (!isReported) this.#end(statement, kind, answer);
          isReported = true;
          proceed(answer);
        };
        command.send(report, isCursor ? undefined : check);
      });
      // For a cursor, whose write the server refuses by itself, and a command that never ran.
      await check?.(error).catch(() => undefined);
    };
    const fail = (error: unknown): void => {
      statement.end(error);
      if (kind === "commit") this.setStatus(false);
      command.fail(error);
    };
    this.enqueue(statement, { send, fail });
  }

  override setStatus(isOpen: boolean): void {
    if (!isOpen) {
      this.#writers.clear();
      this.#isLost = this.#isHandler = false;
    }
    super.setStatus(isOpen);
  }

  /** For a connection that returns to its pool without a ROLLBACK. */
  forgetLostTransaction(): void {
    const send: Command["send"] = (report) => {
      const proceed = report.bind(undefined, {});
      if (this.#isLost) {
        this.setStatus(false);
        void this.#rollBack().then(proceed);
      } else proceed();
    };
    if (this.beganAt !== undefined) this.submit({ send, fail: () => undefined });
  }

  protected get isDirect(): boolean {
    return this.#guard !== undefined;
  }

  protected async askState(isBeforeCursor: boolean): Promise<string> {
    if (this.#isLost) return "failed";
    const byRowCounts = this.#writers.size > 0 ? "written" : "read";
    // Few cursors ever need the answer, so it is not worth a round trip for each.
    if (isBeforeCursor) return byRowCounts;
    return this.run("SHOW accede.state").then(String, (error: unknown) =>
      errnoOf(error) === SYNTAX_ERROR ? byRowCounts : "failed",
    );
  }

  protected mayHaveCommitted(text: string, error: unknown): boolean {
    const { sqlState, fatal } = Object(error) as { sqlState?: string; fatal?: boolean };
    if (sqlState && !fatal && !sqlState.startsWith("08")) return false;
    return kindOf(text) === (this.isKnownOpen ? "commit" : "write");
  }

  protected async deliver(statement: Statement, delivery: Delivery): Promise<void> {
    await this.#admit(statement);
    await delivery.send();
  }

  async #admit(statement: Statement): Promise<void> {
    const { text, setting } = statement;
    if (typeof text !== "string") return;
    const kind = kindOf(text);
    if (this.#isLost && kind === "commit") {
      await this.#rollBack();
      throw refusal(DEADLOCK, LOST);
    }
    // BEGIN, COMMIT and ROLLBACK end work under its own XID, which the proxy would not change.
    if (kind !== "write" && kind !== "other") return;
    if (this.#isLost) throw refusal(this.#startedLate.has(statement) ? FAILED : DEADLOCK, LOST);
    // A handler has no XID to lose, so the proxy must not refuse its writes.
    this.#isHandler ||= setting === "" && this.#writers.size === 0 && text.startsWith(RECORD);
    const isLocal = setting === IMPLIED || (this.#isHandler && setting === "");
    try {
      if (!this.#guard) await this.tell(isLocal ? "local" : setting);
    } catch (error) {
      if (!isRejection(error)) throw error;
      this.#guard = new MysqlGuard(this.run, refusal.bind(undefined, UNSUPPORTED));
    }
    if (!this.#guard) await this.tellReads(statement.reads);
  }

  /** Ends a lost transaction in the proxy too. The next command reports a broken connection. */
  async #rollBack(): Promise<void> {
    await this.run("ROLLBACK").catch(() => undefined);
  }

  /** Assumes the worst, because the drivers do not say which statement has failed. */
  #notePartialCommit({ text = "", isBatch }: Command, statement: Statement, answer: Answer): void {
    const { scope, attempt } = statement;
    if (!answer.error && !(scope && answer.hasAffectedRows)) return;
    const commitsInParts = isBatch
      ? this.#autocommits && !this.isKnownOpen
      : text.includes(";") && commitsMidway(text, this.isKnownOpen, this.#autocommits);
    if (!commitsInParts) return;
    scope?.noteWrite();
    if (!answer.error) noteCommittedWrite(attempt);
    // Under an XID, the proxy reports no conflict once a part of a text has committed.
    if (isBatch || !scope) notePartialBatch(answer.error, scope);
  }

  /** MySQL's protocol has no way for the proxy to announce a commit of writes. */
  #noteWrites(statement: Statement, kind: Kind, answer: Answer): void {
    const { scope } = statement;
    const { error, status, hasAffectedRows, hasReturnedRows } = answer;
    // Without an XID, the proxy counts even a write of no row.
    if (hasAffectedRows || (kind === "write" && (hasReturnedRows || !scope)))
      this.#writers.add(scope);
    const staysOpen = status === undefined ? this.isKnownOpen : (status & IN_TRANSACTION) !== 0;
    const ends = kind === "commit" || kind === "begin" || !staysOpen;
    if (error || kind === "rollback" || !ends || this.#isLost) return;
    for (const writer of this.#writers) if (writer) this.noteCommit(writer, statement);
  }

  #end(statement: Statement, kind: Kind, answer: Answer): void {
    const { error, status } = answer;
    // First, because an error belongs to the transaction that it ends.
    if (error) statement.end(error);
    this.#noteWrites(statement, kind, answer);
    if (kind === "commit" || kind === "rollback" || (kind === "begin" && !error))
      this.setStatus(false);
    if (status !== undefined) this.#autocommits = (status & AUTOCOMMIT) !== 0;
    if (status !== undefined && !this.#isLost) this.setStatus((status & IN_TRANSACTION) !== 0);
    this.#isLost ||= this.beganAt !== undefined && errnoOf(error) === DEADLOCK.errno;
    if (this.#isLost) this.openWork?.rollBack();
    if (!error) statement.end(undefined, kind.startsWith("rollback") ? "ROLLBACK" : undefined);
  }
}

function errnoOf(error: unknown): unknown {
  return (Object(error) as { errno?: unknown }).errno;
}

/** Whether the database itself has answered the SET, with a number that depends on its version. */
function isRejection(error: unknown): boolean {
  const { sqlMessage } = Object(error) as { sqlMessage?: string | null };
  return !sqlMessage?.startsWith(PREFIX) && /'(accede'|[^']*xid)/.test(sqlMessage ?? "");
}

/** Looks like an error of the proxy, so that each library reports it as one. */
function refusal(codes: object, why: string): Error {
  const sqlMessage = PREFIX + why;
  return Object.assign(new Error(sqlMessage), codes, { sqlMessage });
}
