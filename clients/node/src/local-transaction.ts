import { MessageError } from "./errors.js";
import { isHooked } from "./hook.js";

// The parts of each library that are used here, so that none of them is a dependency.
interface PgClient {
  query(text: string, values: unknown[]): Promise<{ rowCount: number | null }>;
  escapeLiteral(text: string): string;
  /** Older versions of pg lack this. */
  getTransactionStatus?(): string | null;
}

interface QueryRunner {
  readonly isTransactionActive: boolean;
  readonly connection: { readonly options: { readonly type: string } };
  connect(): Promise<unknown>;
  query(sql: string, values: unknown[], structured: true): Promise<{ affected?: number }>;
}

interface EntityManager {
  readonly queryRunner?: QueryRunner;
}

interface PrismaTransaction {
  $executeRawUnsafe(sql: string, ...values: unknown[]): PromiseLike<number>;
}

interface KnexTransaction {
  readonly isTransaction?: boolean;
  readonly client: { acquireConnection(): unknown };
}

interface SequelizeTransaction {
  readonly LOCK: unknown;
}

interface DrizzleTransaction {
  setTransaction(config: never): unknown;
}

interface PostgresTransaction {
  readonly savepoint: unknown;
  unsafe(sql: string, values: never[]): PromiseLike<{ count: number }>;
}

/**
 * An open local transaction: a pg client after BEGIN, TypeORM's transactional `EntityManager` or
 * `QueryRunner`, or what Prisma, Knex, Sequelize, Drizzle or postgres.js pass to a transaction's
 * callback.
 */
export type LocalTransaction =
  | PgClient
  | EntityManager
  | QueryRunner
  | PrismaTransaction
  | KnexTransaction
  | SequelizeTransaction
  | DrizzleTransaction
  | PostgresTransaction;

/** The same for all libraries. */
export interface Executor {
  /** The library's name for the database, such as `postgres`, `postgresql` or `mariadb`. */
  readonly database: string;
  /** Whether its statements run under the XID of the task that sends them. */
  readonly isHooked: boolean;
  /** Resolves to the number of rows that were written. */
  run(sql: string, values: unknown[]): PromiseLike<number | null | undefined>;
}

export async function executorOf(local: LocalTransaction): Promise<Executor> {
  if ("$executeRawUnsafe" in local) return prismaExecutor(local);
  if ("escapeLiteral" in local || "unsafe" in local) return driverExecutor(local);
  if ("setTransaction" in local) {
    return driverExecutor((local as { session?: { client?: unknown } }).session?.client);
  }
  if ("LOCK" in local) {
    const { finished, connection } = local as { finished?: string; connection?: unknown };
    if (finished) throw noTransaction("pass a transaction of Sequelize that has not ended");
    return driverExecutor(connection);
  }
  if ("client" in local && local.isTransaction) {
    return driverExecutor(await local.client.acquireConnection());
  }
  const runner = "isTransactionActive" in local ? local : (local as EntityManager).queryRunner;
  if (!runner?.isTransactionActive) {
    throw noTransaction(
      "pass a client from pool.connect() after BEGIN, or what your library passes to the " +
        "callback of a transaction",
    );
  }
  return {
    database: runner.connection.options.type,
    isHooked: isHooked(await runner.connect()),
    run: async (sql, values) => (await runner.query(sql, values, true)).affected,
  };
}

function prismaExecutor(local: PrismaTransaction): Executor {
  const { $connect, _activeProvider, _engineConfig } = local as {
    $connect?: unknown;
    _activeProvider?: string;
    _engineConfig?: { adapter?: unknown };
  };
  // Prisma hides `$connect` from the client of a transaction.
  if ($connect) throw noTransaction("pass the tx of prisma.$transaction(async (tx) => …)");
  return {
    database: _activeProvider ?? "postgresql",
    isHooked: isHooked(_engineConfig?.adapter),
    run: (sql, values) => local.$executeRawUnsafe(sql, ...values),
  };
}

function driverExecutor(connection: unknown): Executor {
  const driver = Object(connection) as PgClient | PostgresTransaction;
  const common = { database: "postgres", isHooked: isHooked(driver) };
  if ("escapeLiteral" in driver) {
    if (driver.getTransactionStatus?.() === "I") throw noTransaction("await a BEGIN first");
    return { ...common, run: async (sql, values) => (await driver.query(sql, values)).rowCount };
  }
  if (!("unsafe" in Object(driver))) {
    throw new MessageError("with this library, messages need PostgreSQL and pg or postgres.js");
  }
  if (!driver.savepoint) throw noTransaction("pass the sql of sql.begin(async (sql) => …)");
  return {
    ...common,
    run: async (sql, values) => (await driver.unsafe(sql, values as never[])).count,
  };
}

function noTransaction(remedy: string): MessageError {
  return new MessageError(
    "the connection is not in a transaction, so the message and your changes would not " +
      `commit together; ${remedy}`,
  );
}
