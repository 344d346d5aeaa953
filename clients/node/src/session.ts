import { setTimeout as sleep } from "node:timers/promises";

/** `FOR UPDATE` also assigns a transaction id, and preparing a write also takes the lock. */
const HAS_WRITTEN =
  "SELECT FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid() " +
  "AND mode = 'RowExclusiveLock' AND pg_current_xact_id_if_assigned() IS NOT NULL";
/** Behind an open cursor, the answer would never come. */
const ANSWER_MS = 5000;

/** The messages from the server. */
export interface Connection {
  on(event: "readyForQuery", listener: (message: { status: string }) => void): unknown;
  on(event: "end", listener: () => void): unknown;
}

/** One statement that waits for its connection to be told its XID. */
export interface Statement {
  /** The XID, or "" for none. */
  readonly xid: string;
  send(): void;
  fail(error: unknown): void;
}

/**
 * What the proxy was last told on one physical connection. A statement is sent only after the proxy
 * has confirmed its XID, and statements keep their order.
 */
export class Session {
  /** Undefined after a failed SET, which may or may not have arrived. */
  #told: string | undefined = "";
  #isInLocalTransaction = false;
  readonly #waiting: Statement[] = [];
  readonly #run: (sql: string) => unknown;

  constructor(run: (sql: string) => unknown, connection: Connection | undefined) {
    this.#run = run;
    connection?.on("readyForQuery", ({ status }) => (this.#isInLocalTransaction = status !== "I"));
    connection?.on("end", () => (this.#isInLocalTransaction = false));
  }

  /** Whether an open local transaction has written under this XID, or cannot be asked. */
  async hasOpenWrite(xid: string): Promise<boolean> {
    if (!this.#isInLocalTransaction || !this.isReadyFor(xid)) return false;
    const answer = (this.#run(HAS_WRITTEN) as Promise<{ rows: unknown[] }>).then(
      ({ rows }) => rows.length > 0,
      () => true,
    );
    return await Promise.race([answer, sleep(ANSWER_MS, true, { ref: false })]);
  }

  /** Whether a statement under this XID can be sent right now. */
  isReadyFor(xid: string): boolean {
    return this.#waiting.length === 0 && this.#told === xid;
  }

  enqueue(statement: Statement): void {
    if (this.#waiting.push(statement) === 1) void this.#drain();
  }

  async #drain(): Promise<void> {
    for (let next = this.#waiting[0]; next; next = this.#waiting[0]) {
      try {
        if (this.#told !== next.xid) {
          this.#told = undefined;
          await this.#run(`SET accede.xid = '${next.xid}'`);
          this.#told = next.xid;
        }
        next.send();
      } catch (error) {
        // Later, so that a callback that throws or sends again does not run inside this loop.
        process.nextTick(next.fail.bind(next), error);
      }
      this.#waiting.shift();
    }
  }
}
