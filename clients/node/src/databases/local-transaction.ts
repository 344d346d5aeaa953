import { type AccedeError, messageOf } from "../context/errors.js";
import { hasCode } from "../context/failures.js";
import { isHooked } from "../context/hook.js";
import type { Executor } from "./executor.js";
import { isInTransaction, isMysqlConnection, mysqlDriverOf } from "./mysql/driver.js";
import { kyselyExecutor, type KyselyTransaction } from "./orms/kysely.js";

/** The SQLSTATE of PostgreSQL and of MySQL, and the number that Prisma reports for the latter. */
const MISSING_TABLE = new Set<unknown>(["42P01", "42S02", "1146"]);

// The parts of each library that are used here, so that none of them is a dependency.
interface PgClient {
  query(text: string, values: unknown[]): Promise<{ rowCount: number | null; rows: object[] }>;
  escapeLiteral(text: string): string;
  /** Older versions of pg lack this. */
  getTransactionStatus?(): string | null;
}

interface MysqlConnection {
  beginTransaction(...args: never[]): unknown;
  readonly threadId: unknown;
}

interface QueryRunner {
  readonly isTransactionActive: boolean;
  readonly connection: { readonly options: { readonly type: string } };
  connect(): Promise<unknown>;
  query(
    sql: string,
    values: unknown[],
    structured: true,
  ): Promise<{ affected?: number; records: object[] }>;
}

interface EntityManager {
  readonly queryRunner?: QueryRunner;
}

interface PrismaTransaction {
  $executeRawUnsafe(sql: string, ...values: unknown[]): PromiseLike<number>;
  $queryRawUnsafe(sql: string): PromiseLike<unknown>;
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

interface DrizzleMysqlTransaction {
  rollback(): never;
}

interface PostgresTransaction {
  readonly savepoint: unknown;
  unsafe(sql: string, values: never[]): PromiseLike<object[] & { count: number }>;
}

/**
 * An open local transaction: a connection of pg or mysql2 after BEGIN, TypeORM's transactional
 * `EntityManager` or `QueryRunner`, or what Prisma, Knex, Kysely, Sequelize, Drizzle or postgres.js
 * pass to a transaction's callback.
 */
export type LocalTransaction =
  | PgClient
  | MysqlConnection
  | EntityManager
  | QueryRunner
  | PrismaTransaction
  | KnexTransaction
  | KyselyTransaction
  | SequelizeTransaction
  | DrizzleTransaction
  | DrizzleMysqlTransaction
  | PostgresTransaction;

type Failure = new (message: string, options?: ErrorOptions) => AccedeError;

/** What is to be written, for errors. */
interface Purpose {
  readonly what: string;
  readonly Failure: Failure;
  /** `publish` also takes a client of an older pg whose BEGIN is still queued. */
  readonly isFence?: boolean;
}

const beginnings = new WeakMap<object, { readonly beganAt: number | undefined }>();

export function noteBeginning(connection: object, of: { beganAt: number | undefined }): void {
  beginnings.set(connection, of);
}

export async function executorOf(given: LocalTransaction, purpose: Purpose): Promise<Executor> {
  const local = Object(given) as LocalTransaction;
  if ("$executeRawUnsafe" in local) return prismaExecutor(local, purpose);
  if ("escapeLiteral" in local || "unsafe" in local || "beginTransaction" in local) {
    return driverExecutor(local, purpose);
  }
  if ("setTransaction" in local || "nestedIndex" in local) {
    return driverExecutor((local as { session?: { client?: unknown } }).session?.client, purpose);
  }
  if ("executeQuery" in local && "isTransaction" in local) return checkedKysely(local, purpose);
  if ("LOCK" in local) {
    const { finished, connection } = local as { finished?: string; connection?: unknown };
    if (finished)
      throw noTransaction(purpose, "pass a transaction of Sequelize that has not ended");
    return driverExecutor(connection, purpose);
  }
  if ("client" in local && local.isTransaction) {
    return driverExecutor(await local.client.acquireConnection(), purpose);
  }
  const runner = "isTransactionActive" in local ? local : (local as EntityManager).queryRunner;
  if (!runner?.isTransactionActive) {
    throw noTransaction(
      purpose,
      "pass one connection of the pool after BEGIN, or what your library passes to the " +
        "callback of a transaction",
    );
  }
  const connection = Object(await runner.connect()) as object;
  return {
    database: runner.connection.options.type,
    isHooked: isHooked(connection),
    beganAt: beginnings.get(connection)?.beganAt,
    run: async (sql, values) => (await runner.query(sql, values, true)).affected,
    rows: async (sql) => (await runner.query(sql, [], true)).records,
  };
}

async function checkedKysely(local: KyselyTransaction, purpose: Purpose): Promise<Executor> {
  const remedy = "pass the trx of db.transaction().execute(async (trx) => …) before that ends";
  if (!local.isTransaction) throw noTransaction(purpose, remedy);
  const executor = await kyselyExecutor(local);
  if (!executor) {
    throw new purpose.Failure(`with Kysely, ${purpose.what} needs PostgreSQL, MySQL or MariaDB`);
  }
  if (executor.isHooked && executor.beganAt === undefined) throw noTransaction(purpose, remedy);
  return executor;
}

function prismaExecutor(local: PrismaTransaction, purpose: Purpose): Executor {
  const { $connect, _activeProvider, _engineConfig } = local as {
    $connect?: unknown;
    _activeProvider?: string;
    _engineConfig?: { adapter?: unknown };
  };
  // Prisma hides `$connect` from the client of a transaction.
  if ($connect) throw noTransaction(purpose, "pass the tx of prisma.$transaction(async (tx) => …)");
  return {
    database: _activeProvider ?? "postgresql",
    isHooked: isHooked(_engineConfig?.adapter),
    beganAt: beginnings.get(local)?.beganAt,
    run: (sql, values) => local.$executeRawUnsafe(sql, ...values),
    rows: async (sql) => (await local.$queryRawUnsafe(sql)) as object[],
  };
}

async function mysqlExecutor(given: object, purpose: Purpose): Promise<Executor> {
  const driver = mysqlDriverOf(given);
  const beginning = beginnings.get(driver.connection);
  if (beginning?.beganAt === undefined && !(await isInTransaction(driver)))
    throw noTransaction(purpose, "await beginTransaction first");
  return {
    database: "mysql",
    isHooked: isHooked(driver.connection),
    beganAt: beginning?.beganAt,
    run: async (sql, values) => (await driver.run(sql, values)).affectedRows,
    rows: (sql) => driver.run(sql, []),
  };
}

function driverExecutor(connection: unknown, purpose: Purpose): Executor | Promise<Executor> {
  if (isMysqlConnection(connection)) return mysqlExecutor(connection, purpose);
  const driver = Object(connection) as PgClient | PostgresTransaction;
  const { beganAt } = beginnings.get(driver) ?? {};
  const common = { database: "postgres", isHooked: isHooked(driver), beganAt };
  if ("escapeLiteral" in driver) {
    // The hook follows the status on the client's connection, which pg-native does not have.
    const seemsIdle = common.isHooked && "connection" in driver && beganAt === undefined;
    const status = driver.getTransactionStatus?.();
    if (status === "I" || (status === undefined && purpose.isFence && seemsIdle))
      throw noTransaction(purpose, "await a BEGIN first");
    return {
      ...common,
      run: async (sql, values) => (await driver.query(sql, values)).rowCount,
      rows: async (sql) => (await driver.query(sql, [])).rows,
    };
  }
  if (!("unsafe" in (Object(driver) as object))) {
    throw new purpose.Failure(
      `with this library, ${purpose.what} needs the driver pg, postgres.js, mysql2 or mariadb`,
    );
  }
  if (!driver.savepoint)
    throw noTransaction(purpose, "pass the sql of sql.begin(async (sql) => …)");
  return {
    ...common,
    run: async (sql, values) => (await driver.unsafe(sql, values as never[])).count,
    rows: (sql) => driver.unsafe(sql, []),
  };
}

function noTransaction({ what, Failure }: Purpose, remedy: string): AccedeError {
  return new Failure(
    `the connection is not in a transaction, so ${what} and your changes would not ` +
      `commit together; ${remedy}`,
  );
}

/** Returns a handler that rethrows a database's error, with a remedy if `table` is missing. */
export function explainMissingTable(table: string, Failure: Failure): (cause: unknown) => never {
  return (cause) => {
    if (!hasCode(cause, MISSING_TABLE)) throw cause;
    const remedy = "run `accede schema create URL` on this database";
    throw new Failure(`the table ${table} is missing (${messageOf(cause)}); ${remedy}`, { cause });
  };
}
