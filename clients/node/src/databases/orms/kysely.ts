// Runs this package's statements in a transaction of Kysely, which hides its driver's connection.

import { randomUUID } from "node:crypto";

import type { Executor } from "../executor.js";
import { type Session, sessionBehind } from "../session.js";

// The parts of Kysely that are used here, so that it is not a dependency.
export interface KyselyTransaction {
  readonly isTransaction: boolean;
  executeQuery(query: never): Promise<{ numAffectedRows?: bigint; rows: unknown[] }>;
}

interface Internals {
  getExecutor(): {
    readonly adapter: Record<"supportsReturning" | "supportsTransactionalDdl", boolean>;
    provideConnection(use: (connection: object) => unknown): Promise<object>;
  };
}

/** By Kysely's own object for a connection. Undefined if that is not hooked. */
const sessions = new WeakMap<object, Session | undefined>();

/** Resolves to `undefined` for a dialect other than those of PostgreSQL and MySQL. */
export async function kyselyExecutor(trx: KyselyTransaction): Promise<Executor | undefined> {
  const executor = (trx as unknown as Internals).getExecutor();
  // Not by the class's name, which a bundler changes. SQLite and SQL Server each support only one.
  const { supportsReturning, supportsTransactionalDdl } = executor.adapter;
  if (supportsReturning !== supportsTransactionalDdl) return undefined;
  const execute = (sql: string, parameters: unknown[] = []) => {
    const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
    const queryId = { queryId: randomUUID() };
    return trx.executeQuery({ sql, parameters, query, queryId } as never);
  };
  const connection = await executor.provideConnection((given) => given);
  if (!sessions.has(connection)) sessions.set(connection, await sessionBehind(execute));
  const session = sessions.get(connection);
  return {
    database: supportsReturning ? "postgres" : "mysql",
    isHooked: session !== undefined,
    beganAt: session?.beganAt,
    run: async (sql, values) => {
      const { numAffectedRows } = await execute(sql, values);
      return numAffectedRows === undefined ? undefined : Number(numAffectedRows);
    },
    rows: async (sql) => (await execute(sql)).rows as object[],
  };
}
