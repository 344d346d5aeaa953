// A hooked connection to MySQL or MariaDB itself, where a write under an XID would be permanent.
// Only queries on a read-only server are let through, and those are guarded, because a privileged
// user can write even there. Part of a transaction cannot be read-only, so there the guard compares
// the session's counts of write statements, which include those in functions.

import { hasCode } from "../../context/failures.js";
import { BYPASS } from "../bypass-message.js";
import { mysqlKindOf } from "../sql-text.js";

const READ_ONLY =
  "SHOW VARIABLES WHERE variable_name IN ('read_only', 'transaction_read_only', 'tx_read_only')";
const WRITE_COUNTS =
  "SHOW SESSION STATUS WHERE variable_name RLIKE '^Com_(insert|update|delete|replace)'";
const SAVEPOINT = "SAVEPOINT accede_read";
const ACTIVE_TRANSACTION = new Set(["25001"]);
const READ_ONLY_VIOLATION = new Set(["25006"]);

type Run = (sql: string) => Promise<unknown>;

/** Ends a statement's guard, once. If it rejects, the application must get that error instead. */
export type Check = (error?: unknown) => Promise<void>;

export class MysqlGuard {
  readonly #run: Run;
  readonly #refusal: (why: string) => Error;
  #isWritable: boolean | undefined;

  constructor(run: Run, refusal: (why: string) => Error) {
    this.#run = run;
    this.#refusal = refusal;
  }

  /** Throws if the statement must not run. A cursor's rows cannot be kept back until its check. */
  async start(text: string, isCursor: boolean): Promise<Check | undefined> {
    const kind = mysqlKindOf(text);
    if (kind === "control") return undefined;
    if (kind === "other") throw this.#refusal(BYPASS);
    this.#isWritable ??= !/\bON\b/.test(await this.#show(READ_ONLY));
    if (this.#isWritable) throw this.#refusal(BYPASS);

    const isNested = await this.#isInTransaction();
    if (isCursor && isNested) throw this.#refusal(BYPASS);
    await this.#run(isNested ? SAVEPOINT : "START TRANSACTION READ ONLY");
    const counts = isNested ? await this.#show(WRITE_COUNTS) : undefined;
    let checked: Promise<void> | undefined;
    return (error) => (checked ??= this.#check(error, isNested, counts));
  }

  async #check(error: unknown, isNested: boolean, counts: string | undefined): Promise<void> {
    // The server has rolled back the work of a lost connection.
    if ((Object(error) as { fatal?: boolean }).fatal) return;
    // Also after an error, which may follow a write that has succeeded.
    const hasWritten =
      hasCode(error, READ_ONLY_VIOLATION) ||
      (counts !== undefined && counts !== (await this.#show(WRITE_COUNTS).catch(() => undefined)));
    // This fails only if the local transaction is already lost, as after a deadlock.
    await this.#end(isNested, hasWritten).catch(() => undefined);
    if (hasWritten) throw this.#refusal(BYPASS);
  }

  async #end(isNested: boolean, hasWritten: boolean): Promise<unknown> {
    if (!isNested) return this.#run(hasWritten ? "ROLLBACK" : "COMMIT");
    if (hasWritten) await this.#run(`ROLLBACK TO ${SAVEPOINT}`);
    return this.#run(`RELEASE ${SAVEPOINT}`);
  }

  /** Asks the server: a wrong guess would commit the application's transaction or the write. */
  async #isInTransaction(): Promise<boolean> {
    if ((await this.#show("SHOW VARIABLES LIKE 'autocommit'")).includes("OFF")) return true;
    try {
      await this.#run("SET TRANSACTION READ ONLY");
      return false;
    } catch (error) {
      if (hasCode(error, ACTIVE_TRANSACTION)) return true;
      throw error;
    }
  }

  async #show(sql: string): Promise<string> {
    return String(await this.#run(sql));
  }
}
