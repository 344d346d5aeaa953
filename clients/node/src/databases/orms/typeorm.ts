import { once, wrap } from "../../context/hook.js";
import { notePool } from "../key-database.js";
import { hookMysql2 } from "../mysql/mysql2-connection.js";
import { gateOfMysql2 } from "../mysql/mysql2.js";
import { markBlocks } from "../open-work.js";
import { acquireHooked } from "../pools/acquire.js";
import { hookPoolAndClients, type Pool, watchLogins } from "../postgresql/pg.js";

interface DataSource {
  readonly options: { readonly type: string };
  readonly driver: { obtainMasterConnection(): unknown; master?: unknown };
  readonly manager: { readonly transaction: unknown };
}

interface MysqlDriver {
  readonly pool?: object;
  readonly poolCluster?: { readonly _nodes?: { readonly MASTER?: { readonly pool: object } } };
}

/**
 * Makes every query of a TypeORM `DataSource` run under the XID of the task that sends it, and
 * returns the data source. Call it before or after `initialize`.
 */
export function instrumentTypeOrm<T extends DataSource>(dataSource: T): T {
  const { driver, options } = dataSource;
  const isMysql = options.type === "mysql" || options.type === "mariadb";
  if (!isMysql && options.type !== "postgres") {
    throw new TypeError(
      `instrumentTypeOrm needs the type "postgres", "mysql" or "mariadb", not "${options.type}"`,
    );
  }
  once(driver, () => {
    if (!isMysql) watchLogins((driver as { postgres?: unknown }).postgres);
    markBlocks(dataSource.manager, "transaction");
    wrap(driver, "obtainMasterConnection", ({ master }, args, obtain) => {
      if (isMysql) {
        const { pool, poolCluster } = driver as MysqlDriver;
        const gate = gateOfMysql2(poolCluster?._nodes?.MASTER?.pool ?? pool);
        return acquireHooked(driver, gate, () => obtain(...args), hookMysql2);
      }
      // Each `initialize` creates a new pool.
      if (master) hookPoolAndClients(master as Pool);
      return obtain(...args);
    });
  });
  notePool(dataSource);
  return dataSource;
}
