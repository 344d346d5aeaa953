import { setTimeout as sleep } from "node:timers/promises";

import { checkStatement, isWrite, type Route } from "./bypass.js";
import type { Scope } from "./scope.js";
import { Session, type Statement } from "./session.js";

/**
 * `FOR UPDATE` also assigns a transaction id, and preparing a write also takes the lock. In a held
 * session, the first id is that of the whole global transaction, and the local one is a savepoint
 * with an id of its own.
 */
const HAS_WRITTEN =
  "SELECT FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid() " +
  "AND pg_current_xact_id_if_assigned() IS NOT NULL HAVING bool_or(mode = 'RowExclusiveLock') " +
  "AND count(*) FILTER (WHERE locktype = 'transactionid') " +
  "> CASE current_setting('accede.held', true) WHEN 'on' THEN 1 ELSE 0 END";
/** Behind an open cursor, the answer would never come. */
const ANSWER_MS = 5000;
const WITHOUT_XID = new Set(["", "local", "closed"]);

/** A connection to PostgreSQL, on which statements with the same setting may be pipelined. */
export class PostgresSession extends Session {
  /** Resolves to the number of rows. */
  protected readonly run: (sql: string) => Promise<number>;
  readonly #route: Route;

  constructor(
    run: (sql: string) => Promise<number>,
    route: Route,
    told?: string,
    opener?: WeakRef<Scope>,
  ) {
    super(told, opener);
    this.run = run;
    this.#route = route;
  }

  /** Whether the statement can be sent right now. Otherwise, pass it to `enqueue`. */
  isReadyFor(statement: Statement): boolean {
    const { setting, asksFirst } = statement;
    return this.isIdleUnder(setting) && !asksFirst && !this.#needsRouteCheck(statement);
  }

  protected askHasWritten(): Promise<boolean> {
    const answer = this.run(HAS_WRITTEN).then(
      (rows) => rows > 0,
      () => true,
    );
    return Promise.race([answer, sleep(ANSWER_MS, true, { ref: false })]);
  }

  protected async admit(statement: Statement): Promise<void> {
    await this.tell(statement.setting);
    if (!this.#needsRouteCheck(statement)) return;
    await this.run(checkStatement(statement.setting));
    this.#route.isChecked = true;
  }

  /** Whether it writes under an XID, on a connection that may bypass the proxy. */
  #needsRouteCheck({ setting, text }: Statement): boolean {
    return !this.#route.isChecked && !WITHOUT_XID.has(setting) && isWrite(text);
  }
}
