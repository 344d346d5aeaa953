import { MessageError } from "./errors.js";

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
  query(sql: string, values: unknown[], structured: true): Promise<{ affected?: number }>;
}

interface EntityManager {
  readonly queryRunner?: QueryRunner;
}

interface PrismaTransaction {
  $executeRawUnsafe(sql: string, ...values: unknown[]): PromiseLike<number>;
}

/**
 * An open local transaction: a pg client after BEGIN, TypeORM's transactional `EntityManager` or
 * `QueryRunner`, or the client of Prisma's interactive transaction.
 */
export type LocalTransaction = PgClient | EntityManager | QueryRunner | PrismaTransaction;

/** The same for all libraries. */
export interface Executor {
  /** The library's name for the database, such as `postgres`, `postgresql` or `mariadb`. */
  readonly database: string;
  /** Resolves to the number of rows that were written. */
  run(sql: string, values: unknown[]): PromiseLike<number | null | undefined>;
}

export function executorOf(local: LocalTransaction): Executor {
  if ("$executeRawUnsafe" in local) {
    // Prisma hides `$connect` from the client of a transaction.
    const { $connect, _activeProvider } = local as { $connect?: unknown; _activeProvider?: string };
    if ($connect) throw noTransaction("pass the tx of prisma.$transaction(async (tx) => …)");
    return {
      database: _activeProvider ?? "postgresql",
      run: (sql, values) => local.$executeRawUnsafe(sql, ...values),
    };
  }
  if ("escapeLiteral" in local) {
    if (local.getTransactionStatus?.() === "I") throw noTransaction("await a BEGIN first");
    return {
      database: "postgres",
      run: async (sql, values) => (await local.query(sql, values)).rowCount,
    };
  }
  const runner = "isTransactionActive" in local ? local : local.queryRunner;
  if (!runner?.isTransactionActive) {
    throw noTransaction(
      "pass a client from pool.connect() after BEGIN, or the manager of dataSource.transaction(…)",
    );
  }
  return {
    database: runner.connection.options.type,
    run: async (sql, values) => (await runner.query(sql, values, true)).affected,
  };
}

function noTransaction(remedy: string): MessageError {
  return new MessageError(
    "the connection is not in a transaction, so the message and your changes would not " +
      `commit together; ${remedy}`,
  );
}
