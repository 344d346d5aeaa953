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
  readonly #waiting: Statement[] = [];
  readonly #run: (sql: string) => unknown;

  constructor(run: (sql: string) => unknown) {
    this.#run = run;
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
