// The row in `accede_fence` that makes an action's handlers take effect once, and in order.

import { ActionError, RefusedError } from "../context/errors.js";
import { toDecimal } from "../context/xid.js";
import type { Executor } from "../databases/executor.js";
import {
  executorOf,
  explainMissingTable,
  type LocalTransaction,
} from "../databases/local-transaction.js";

const TRIED = 0;
const CONFIRMED = 1;
const CANCELED = 2;
const CANCELED_FIRST = 3;
/** Tells a new row from one that was there. It never commits. */
const ENTERED = 5;

export type Handler = "run" | "confirm" | "cancel";

/** All of this is validated, and so is safe to put into SQL. */
export interface Entry {
  readonly xid: string;
  readonly branch: number;
  readonly name: string;
  readonly confirms: boolean;
  readonly handler: Handler;
  /** When the handler began, on the clock of `performance.now()`. */
  readonly startedAt: number;
}

/** Resolves to whether the handler must do its work. */
export async function fence(local: LocalTransaction, entry: Entry): Promise<boolean> {
  const executor = await executorOf(local, {
    what: "the fence",
    Failure: ActionError,
    isFence: true,
  });
  if ((executor.beganAt ?? Infinity) < entry.startedAt) {
    throw new ActionError(
      `the action "${entry.name}" cannot fence in a local transaction that began before its ` +
        "handler; begin and commit one inside the handler",
    );
  }
  const row = new Row(executor, entry);
  return RULES[entry.handler](row, entry).catch(explainMissingTable("accede_fence", ActionError));
}

const RULES: Record<Handler, (row: Row, entry: Entry) => Promise<boolean>> = {
  async run(row, { name, xid, confirms }) {
    const status = await row.enter(ENTERED);
    if (status === ENTERED) return row.change(confirms ? TRIED : CONFIRMED);
    if (status === TRIED || status === CONFIRMED) return false;
    throw new RefusedError(`the action "${name}" of transaction ${xid} came after its cancel`);
  },
  async confirm(row, { name, xid }) {
    const status = await row.lock();
    if (status === TRIED) return row.change(CONFIRMED);
    if (status === CONFIRMED) return false;
    throw new RefusedError(
      `the action "${name}" of transaction ${xid} cannot be confirmed, because its row in ` +
        `accede_fence ${status === undefined ? "is missing" : `has the status ${String(status)}`}` +
        "; check that run fences and commits, and that the database was not restored",
    );
  },
  async cancel(row) {
    const status = await row.enter(CANCELED_FIRST);
    return (status === TRIED || status === CONFIRMED) && row.change(CANCELED);
  },
};

class Row {
  readonly #executor: Executor;
  readonly #entry: Entry;
  readonly #isPostgres: boolean;
  readonly #now: string;
  readonly #where: string;

  constructor(executor: Executor, entry: Entry) {
    this.#isPostgres = executor.database.startsWith("postgres");
    if (!this.#isPostgres && !/mysql|mariadb/.test(executor.database)) {
      throw new ActionError(
        `the fence needs PostgreSQL, MariaDB or MySQL, not ${executor.database}`,
      );
    }
    this.#executor = executor;
    this.#entry = entry;
    this.#now = this.#isPostgres ? "clock_timestamp()" : "UTC_TIMESTAMP(6)";
    this.#where = `WHERE xid = ${toDecimal(entry.xid)} AND branch_id = ${String(entry.branch)}`;
  }

  /** Inserts the row unless it exists, locks it, and resolves to its status. */
  async enter(status: number): Promise<number | undefined> {
    const { xid, branch, name } = this.#entry;
    const insert =
      "INSERT INTO accede_fence (xid, branch_id, status, resource, created) " +
      `VALUES (${[toDecimal(xid), branch, status, `'${name}'`, this.#now].join(", ")})`;
    if (this.#isPostgres) {
      return this.#status(
        `${insert} ON CONFLICT (xid, branch_id) DO UPDATE SET status = accede_fence.status ` +
          "RETURNING status",
      );
    }
    await this.#executor.run(`${insert} ON DUPLICATE KEY UPDATE status = status`, []);
    return this.lock();
  }

  lock(): Promise<number | undefined> {
    return this.#status(`SELECT status FROM accede_fence ${this.#where} FOR UPDATE`);
  }

  async change(status: number): Promise<true> {
    const change = `SET status = ${String(status)}, created = ${this.#now}`;
    await this.#executor.run(`UPDATE accede_fence ${change} ${this.#where}`, []);
    return true;
  }

  async #status(sql: string): Promise<number | undefined> {
    const [row] = await this.#executor.rows(sql);
    // Not by name, which a library may transform.
    return row && Number(Object.values(row)[0]);
  }
}
