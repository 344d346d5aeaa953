// Runs this package's statements on an application's connection of mysql2 or mariadb.

import { AUTOCOMMIT, IN_TRANSACTION } from "./session.js";

/** The rows of a read, or the counts of a write. */
type Result = object[] & { readonly affectedRows?: number; readonly serverStatus?: number };
type Method = (options: object, values?: unknown[]) => Promise<unknown>;

// The parts of the drivers that are used here, so that neither is a dependency.
interface Promised {
  readonly query: Method;
  readonly execute: Method;
  /** Of mysql2: the connection with callbacks. */
  readonly connection?: object;
  /** Of mariadb. */
  readonly info?: { readonly status: number };
}

export interface MysqlDriver {
  /** The object that is hooked, if any is. */
  readonly connection: Pick<Promised, "info">;
  run(sql: string, values: unknown[]): Promise<Result>;
}

export function isMysqlConnection(given: unknown): given is object {
  return "beginTransaction" in (Object(given) as object);
}

export function mysqlDriverOf(given: object): MysqlDriver {
  const promised = (given as { promise?(): Promised }).promise?.() ?? (given as Promised);
  const run = async (sql: string, values: unknown[]): Promise<Result> => {
    // Whatever the connection's options say. A text without values is too rare to be prepared.
    const options = { sql, nestTables: false, namedPlaceholders: false };
    const result = await (values.length > 0
      ? promised.execute(options, values)
      : promised.query(options));
    return (promised.connection ? (result as unknown[])[0] : result) as Result;
  };
  return { connection: promised.connection ?? promised, run };
}

/** Whether a write on this connection would wait for a COMMIT. */
export async function isInTransaction(driver: MysqlDriver): Promise<boolean> {
  // Only for the flags in its answer.
  const { serverStatus } = await driver.run("SET @accede_probe = NULL", []);
  const status = serverStatus ?? driver.connection.info?.status ?? AUTOCOMMIT;
  return (status & IN_TRANSACTION) !== 0 || (status & AUTOCOMMIT) === 0;
}
