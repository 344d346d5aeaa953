import { acquireHooked, type ConnectionHook } from "./acquire.js";
import { once, wrap } from "./hook.js";
import { notePool } from "./key-database.js";
import { hookMariaDb } from "./mariadb.js";
import { hookMysql2 } from "./mysql2-connection.js";
import { hookClient } from "./pg.js";

const HOOKS: Partial<Record<string, ConnectionHook>> = {
  postgres: hookClient,
  mysql: hookMysql2,
  mariadb: hookMariaDb,
};

interface Sequelize {
  getDialect(): string;
  readonly connectionManager: { getConnection(options: never): unknown };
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
    wrap(manager, "getConnection", (_, args, get) => {
      const { type, useMaster } = Object(args[0]) as { type?: string; useMaster?: boolean };
      // A replica has no proxy, and MySQL itself rejects the setting.
      const isReplica = dialect !== "postgres" && replication && type === "SELECT" && !useMaster;
      return acquireHooked(() => get(...args), isReplica ? () => undefined : hook);
    });
  });
  notePool(sequelize);
  return sequelize;
}
