import { once, wrap } from "../../context/hook.js";
import { notePool } from "../key-database.js";
import { hookMariaDb } from "../mysql/mariadb.js";
import { hookMysql2 } from "../mysql/mysql2-connection.js";
import { markBlocks } from "../open-work.js";
import {
  acquireHooked,
  type ConnectionHook,
  type Gate,
  gateOf,
  noteReturn,
} from "../pools/acquire.js";
import { hookClient, watchLogins } from "../postgresql/pg.js";

const HOOKS: Partial<Record<string, ConnectionHook>> = {
  postgres: hookClient,
  mysql: hookMysql2,
  mariadb: hookMariaDb,
};

interface Sequelize {
  getDialect(): string;
  readonly transaction: unknown;
  readonly connectionManager: { getConnection(options: never): unknown };
}

/** With replication, it only passes each call on to `read` or `write`. */
interface Pool extends Record<"release" | "destroy", unknown> {
  readonly maxSize?: number;
  readonly read?: Pool;
  readonly write?: Pool;
}

/** Makes every query of a Sequelize 6 instance run under the XID of the task that sends it. */
export function instrumentSequelize<T extends Sequelize>(sequelize: T): T {
  const dialect = sequelize.getDialect();
  const hook = HOOKS[dialect];
  if (!hook) {
    throw new TypeError(
      `instrumentSequelize needs the dialect "postgres", "mysql" or "mariadb", not "${dialect}"`,
    );
  }
  const { replication } = (sequelize as { options?: { replication?: unknown } }).options ?? {};
  const manager = sequelize.connectionManager;
  once(manager, () => {
    if (dialect === "postgres") watchLogins((manager as { lib?: unknown }).lib);
    markBlocks(sequelize, "transaction");
    wrap(manager, "getConnection", (_, args, get) => {
      const { type, useMaster } = Object(args[0]) as { type?: string; useMaster?: boolean };
      const isRead = Boolean(replication) && type === "SELECT" && !useMaster;
      // A replica has no proxy, and MySQL itself rejects the setting.
      const isReplica = dialect !== "postgres" && isRead;
      const gate = isReplica ? undefined : hookPool(manager, isRead);
      const source = isRead ? undefined : manager;
      return acquireHooked(source, gate, () => get(...args), isReplica ? undefined : hook);
    });
  });
  notePool(sequelize);
  return sequelize;
}

/** At each use, because `initPools` replaces the pool. */
function hookPool(manager: object, isRead: boolean): Gate {
  const { pool } = manager as { pool: Pool };
  once(pool, () => {
    for (const name of ["release", "destroy"] as const) {
      wrap(pool, name, (_, args, takeBack) => {
        noteReturn(args[0]);
        return takeBack(...args);
      });
    }
  });
  const used = (isRead ? pool.read : pool.write) ?? pool;
  return gateOf(used, "Sequelize's pool", used.maxSize);
}
