// Finds the pool in whose database the results of idempotency keys are kept.

import { promisify } from "node:util";

import { isHooked } from "../context/hook.js";
import { mysqlDriverOf } from "./mysql/driver.js";

// The parts of each library that are used here, so that none of them is a dependency.
interface Queryable {
  query(sql: string, values: unknown[]): Promise<{ rows: object[] }>;
}

interface PgPool extends Queryable {
  readonly totalCount: number;
}

interface Mysql2Pool {
  getConnection(callback: never): unknown;
  releaseConnection(connection: never): unknown;
}

interface Postgres {
  reserve(): unknown;
  unsafe(sql: string, values: never[]): PromiseLike<object[]>;
}

interface Prisma {
  $connect(): unknown;
  $queryRawUnsafe(sql: string, ...values: unknown[]): PromiseLike<unknown>;
}

interface Knex {
  readonly isTransaction?: boolean;
  readonly client: {
    readonly dialect?: string;
    acquireConnection(): unknown;
    releaseConnection(connection: unknown): unknown;
  };
}

interface Sequelize {
  getDialect?(): string;
  readonly connectionManager: {
    getConnection(options: { type: "write" }): unknown;
    releaseConnection(connection: object): unknown;
  };
}

interface TypeOrm {
  readonly options?: { readonly type: string };
  readonly driver: { obtainMasterConnection(): unknown };
}

/**
 * An instrumented pool of pg, postgres.js or mysql2, or instance of Prisma, Knex, Sequelize or
 * TypeORM.
 */
export type KeyDatabase = PgPool | Postgres | Mysql2Pool | Prisma | Knex | Sequelize | TypeOrm;

export interface Query {
  readonly isPostgres: boolean;
  /** Runs a statement on a connection and in a local transaction of its own. */
  run(sql: string, values: string[]): PromiseLike<object[]>;
}

type Loan = [connection: object, release: () => unknown];

interface Instrumented {
  first?: object;
  hasSeveral?: boolean;
  hasBareConnections?: boolean;
}

// In the global registry, so that a second copy of this package sees it too.
const INSTRUMENTED = Symbol.for("accede.databases");
const shared = globalThis as { [INSTRUMENTED]?: Instrumented };
const instrumented = (shared[INSTRUMENTED] ??= {});

export function notePool(pool: object): void {
  instrumented.first ??= pool;
  instrumented.hasSeveral ||= instrumented.first !== pool;
}

export function noteBareConnections(): void {
  instrumented.hasBareConnections = true;
}

/** Returns `undefined` if only the coordinator is to remember keys. */
export function queryOf(given: KeyDatabase | false | undefined): Query | undefined {
  if (given === false) return undefined;
  const { first, hasSeveral, hasBareConnections } = instrumented;
  if (given === undefined && !first && !hasBareConnections) return undefined;
  if (given === undefined && (hasSeveral || !first)) {
    throw new TypeError(
      `this process has instrumented ${first ? "several pools" : "no single pool"}, so a key ` +
        "needs the option database: the pool that keeps its result, or false to keep it for " +
        "minutes at the coordinator",
    );
  }
  const query = adapt(Object(given === undefined ? first : given) as KeyDatabase);
  if (query) return query;
  throw new TypeError(
    "the option database takes an instrumented pool or ORM instance, or false; a connection or " +
      "a local transaction will not do",
  );
}

function adapt(database: KeyDatabase): Query | undefined {
  if ("$queryRawUnsafe" in database) {
    const { $connect, _activeProvider, _engineConfig } = database as {
      $connect?: unknown;
      _activeProvider?: string;
      _engineConfig?: { adapter?: unknown };
    };
    if (!$connect || !isHooked(_engineConfig?.adapter)) return undefined;
    return {
      isPostgres: _activeProvider !== "mysql",
      run: async (sql, values) => (await database.$queryRawUnsafe(sql, ...values)) as object[],
    };
  }
  if ("totalCount" in database && isHooked(database)) {
    return {
      isPostgres: true,
      run: async (sql, values) => (await database.query(sql, values)).rows,
    };
  }
  if ("reserve" in database && isHooked(database)) {
    return { isPostgres: true, run: (sql, values) => database.unsafe(sql, values as never[]) };
  }
  if ("releaseConnection" in database) {
    const pool = ("pool" in database ? database.pool : database) as Mysql2Pool;
    if (!isHooked(pool)) return undefined;
    const connect = promisify(pool.getConnection.bind(pool)) as () => Promise<object>;
    return borrowingFromMysql2(connect);
  }
  if ("client" in database && isHooked(database.client) && !database.isTransaction) {
    const { client } = database;
    return borrowing(client.dialect === "postgresql", async () => {
      const connection = (await client.acquireConnection()) as object;
      return [connection, () => client.releaseConnection(connection)];
    });
  }
  if ("connectionManager" in database && isHooked(database.connectionManager)) {
    const manager = database.connectionManager;
    return borrowing(database.getDialect?.() === "postgres", async () => {
      const connection = (await manager.getConnection({ type: "write" })) as object;
      return [connection, () => manager.releaseConnection(connection)];
    });
  }
  if ("driver" in database && isHooked(database.driver)) {
    const obtain = (): unknown => database.driver.obtainMasterConnection();
    return database.options?.type === "postgres"
      ? borrowing(true, obtain as () => Promise<Loan>)
      : borrowingFromMysql2(obtain);
  }
  return undefined;
}

function borrowingFromMysql2(connect: () => unknown): Query {
  return borrowing(false, async () => {
    const connection = (await connect()) as { release(): unknown };
    return [connection, () => connection.release()];
  });
}

/** Not through the ORM's own `query`, which may join an ambient transaction or ask a replica. */
function borrowing(isPostgres: boolean, borrow: () => Promise<Loan>): Query {
  const run: Query["run"] = async (sql, values) => {
    const [connection, release] = await borrow();
    try {
      if (!isPostgres) return await mysqlDriverOf(connection).run(sql, values);
      return (await (connection as Queryable).query(sql, values)).rows;
    } finally {
      await release();
    }
  };
  return { isPostgres, run };
}
