import { runIn } from "../../context/current.js";
import { once, wrap } from "../../context/hook.js";
import { notePool } from "../key-database.js";
import { hookMysql2 } from "../mysql/mysql2-connection.js";
import { gateOfMysql2 } from "../mysql/mysql2.js";
import { markBlocks } from "../open-work.js";
import { acquireHooked, type Gate, gateOf, noteReturn } from "../pools/acquire.js";
import { gateOfPg, hookClient, watchLogins } from "../postgresql/pg.js";

interface Client {
  readonly dialect: string;
  readonly driverName: string;
  readonly driver?: unknown;
  acquireConnection(): unknown;
  releaseConnection(connection: unknown): unknown;
}

interface Pooled {
  readonly pool?: { readonly max?: number };
  /** `connectionPool` is a driver's pool that replaces that of Knex. */
  readonly config?: { readonly connectionPool?: { readonly pool?: object } };
}

/** Makes every query of a Knex instance run under the XID of the task that awaits it. */
export function instrumentKnex<T extends { readonly client: Client }>(knex: T): T {
  const { client } = knex;
  const isPostgres = client.dialect === "postgresql";
  if (!isPostgres && client.driverName !== "mysql2") {
    throw new TypeError(
      `instrumentKnex needs the client "pg" or "mysql2", not "${client.driverName}"`,
    );
  }
  once(client, () => {
    if (isPostgres) watchLogins(client.driver);
    markBlocks((knex as unknown as { context: { transaction: unknown } }).context, "transaction");
    const hook = isPostgres ? hookClient : hookMysql2;
    wrap(client, "acquireConnection", (_, args, acquire) =>
      acquireHooked(client, gateOfKnex(client), () => acquire(...args), hook),
    );
    // A release can make the pool open a connection too.
    wrap(client, "releaseConnection", (_, args, release) => {
      noteReturn(args[0]);
      return runIn(undefined, () => release(...args));
    });
    // `withUserParams` copies the client's enumerable properties.
    const copied = { enumerable: true };
    Object.defineProperties(client, { acquireConnection: copied, releaseConnection: copied });
  });
  notePool(knex);
  return knex;
}

function gateOfKnex(client: object): Gate {
  const { pool, config } = client as Pooled;
  const given = config?.connectionPool;
  const ofDriver = given && (gateOfPg(given) ?? gateOfMysql2(given.pool ?? given));
  return ofDriver ?? gateOf(pool, "Knex's pool", pool?.max);
}
